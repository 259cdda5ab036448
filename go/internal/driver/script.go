package main

import (
	"context"
	"errors"
	"fmt"

	"scatter.invalid/scatter"
)

func (d *driver) script(ctx context.Context, c command) (object, error) {
	var results []any
	runs := 0
	err := d.client.Transact(ctx, func(tx *scatter.Tx) error {
		runs, results = runs+1, []any{}
		var previous any
		for _, step := range c.Steps {
			if rows, _ := previous.([]object); step.Op == "stop_unless_empty" && len(rows) > 0 {
				return nil
			}
			result, err := runStep(ctx, tx, step)
			if err != nil {
				return err
			}
			previous, results = result, append(results, result)
		}
		return nil
	})
	return object{"runs": runs, "results": results}, err
}

func runStep(ctx context.Context, tx *scatter.Tx, step command) (any, error) {
	switch key := string(step.Key); step.Op {
	case "get":
		value, err := tx.Get(ctx, key)
		if errors.Is(err, scatter.ErrNotFound) {
			return nil, nil
		}
		return value, err
	case "scan":
		entries, err := tx.Scan(ctx, step.scanQuery())
		return convertAll(entries, func(entry scatter.Entry) object { return describePair(entry.Key, entry.Value) }), err
	case "put":
		tx.Put(key, step.Value)
	case "delete":
		tx.Delete(key)
	case "add":
		tx.Add(key, step.By)
	case "stop_unless_empty":
	default:
		return nil, fmt.Errorf("the step %q is unknown", step.Op)
	}
	return nil, nil
}
