package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"sync"

	"scatter.invalid/scatter"
)

func find[T any](objects *sync.Map, id int) T {
	found, _ := objects.Load(id)
	typed, ok := found.(T)
	if !ok {
		log.Fatalf("command %d has created no %T", id, typed)
	}
	return typed
}

func (d *driver) session(c command) *scatter.Session {
	return find[*scatter.Session](&d.sessions, *c.Session)
}

func (d *driver) connect(c command) (err error) {
	d.client, err = scatter.New(scatter.Config{
		Servers: c.Servers, AllowPlaintextToken: c.AllowPlaintextToken,
		Timeout: c.Timeout.duration(), AttemptTimeout: c.AttemptTimeout.duration(),
	})
	return err
}

func (d *driver) execute(ctx context.Context, c command) (object, error) {
	if c.Fence != nil {
		var cancel context.CancelFunc
		ctx, cancel = find[*scatter.Lock](&d.locks, *c.Fence).Guard(ctx)
		defer cancel()
	}
	switch c.Op {
	case "cancel":
		found, _ := d.cancels.Load(c.Target)
		if cancel, ok := found.(context.CancelFunc); ok {
			cancel()
		}
		return object{}, nil
	case "get", "get_many", "ttl", "scan", "page", "snapshot", "usage":
		return d.read(ctx, c)
	case "put", "delete", "add", "delete_prefix", "commit", "transact":
		return d.write(ctx, c)
	case "script":
		return d.script(ctx, c)
	case "watch":
		return object{}, d.watch(ctx, c)
	case "mirror":
		return object{}, d.mirror(ctx, c)
	default:
		return d.coordinate(ctx, c)
	}
}

func (d *driver) read(ctx context.Context, c command) (object, error) {
	switch c.Op {
	case "get":
		entry, err := d.client.Get(ctx, string(c.Key))
		if errors.Is(err, scatter.ErrNotFound) {
			return object{"entry": nil}, nil
		}
		return object{"entry": describeEntry(entry)}, err
	case "get_many":
		entries, err := d.client.GetMany(ctx, convertAll(c.Keys, func(key []byte) string { return string(key) })...)
		return object{"entries": convertAll(entries, func(entry *scatter.Entry) object {
			if entry == nil {
				return nil
			}
			return describeEntry(*entry)
		})}, err
	case "ttl":
		ttl, ok, err := d.client.TTL(ctx, string(c.Key))
		if !ok {
			return object{"ttl_ms": nil}, err
		}
		return object{"ttl_ms": ttl.Milliseconds()}, err
	case "scan":
		entries := []object{}
		for entry, err := range d.client.Scan(ctx, c.scanQuery()) {
			if err != nil {
				return nil, err
			}
			if entries = append(entries, describeEntry(entry)); c.Take != nil && len(entries) >= *c.Take {
				return object{"entries": entries[:*c.Take]}, nil
			}
		}
		return object{"entries": entries}, nil
	case "page":
		return d.page(ctx, c)
	case "snapshot":
		entries, err := d.client.Snapshot(ctx, scatter.Range{Prefix: string(c.Prefix)})
		return object{"entries": convertAll(entries, describeEntry)}, err
	default:
		usage, err := d.client.Usage(ctx, string(c.Prefix))
		counts := object{"keys": fmt.Sprint(usage.Keys), "bytes": fmt.Sprint(usage.Bytes), "exceeded": usage.Exceeded}
		return object{"usage": counts}, err
	}
}

func (d *driver) page(ctx context.Context, c command) (object, error) {
	query := scatter.PageQuery{
		Prefix: string(c.Prefix), Start: string(c.Start), End: string(c.End),
		Reverse: c.Reverse, KeysOnly: c.KeysOnly, Limit: c.Limit, Cursor: c.Cursor, Seen: c.Seen,
	}
	if c.Delimiter {
		query.Delimiter = "/"
	}
	page, err := d.client.Page(ctx, query)
	return object{
		"entries": convertAll(page.Entries, describeEntry),
		"folders": convertAll(page.Folders, func(folder string) []byte { return []byte(folder) }),
		"cursor":  orNull(page.Cursor), "seen": orNull(page.Seen),
	}, err
}

func (d *driver) options(c command) []scatter.Option {
	options := convertAll(c.When, func(when condition) scatter.Option { return when.convert() })
	if c.TTL != nil {
		options = append(options, scatter.WithTTL(c.TTL.duration()))
	}
	if c.Session != nil {
		options = append(options, scatter.WithSession(d.session(c).ID()))
	}
	if c.RetainSession {
		options = append(options, scatter.RetainSession())
	}
	if c.Meta != nil {
		options = append(options, scatter.WithMeta(c.Meta))
	}
	switch delay, isDelay := c.OnEnd.(float64); {
	case isDelay:
		options = append(options, scatter.OnEndExpire(milliseconds(delay).duration()))
	case c.OnEnd == "keep":
		options = append(options, scatter.OnEndKeep())
	case c.OnEnd == "delete":
		options = append(options, scatter.OnEndDelete())
	}
	return options
}

func (d *driver) operation(c command) scatter.Op {
	switch c.Op {
	case "put":
		return scatter.OpPut(string(c.Key), c.Value, d.options(c)...)
	case "add":
		return scatter.OpAdd(string(c.Key), c.By, d.options(c)...)
	default:
		return scatter.OpDelete(string(c.Key))
	}
}

func (d *driver) write(ctx context.Context, c command) (object, error) {
	key, when := string(c.Key), convertAll(c.When, condition.convert)
	switch c.Op {
	case "put":
		version, err := d.client.Put(ctx, key, c.Value, d.options(c)...)
		return object{"version": fmt.Sprint(version)}, err
	case "delete":
		deleted, err := d.client.Delete(ctx, key, when...)
		return object{"deleted": deleted}, err
	case "add":
		number, err := d.client.Add(ctx, key, c.By, d.options(c)...)
		return object{"number": fmt.Sprint(number)}, err
	case "delete_prefix":
		deleted, err := d.client.DeletePrefix(ctx, string(c.Prefix))
		return object{"deleted": deleted}, err
	case "commit":
		result, err := d.client.Commit(ctx, convertAll(c.Ops, d.operation), when...)
		return object{"version": fmt.Sprint(result.Version)}, err
	default:
		runs := 0
		err := d.client.Transact(ctx, func(tx *scatter.Tx) error {
			runs++
			return addAll(ctx, tx, c.Ops)
		})
		return object{"runs": runs}, err
	}
}

func addAll(ctx context.Context, tx *scatter.Tx, adds []command) error {
	for _, add := range adds {
		var number int64
		value, err := tx.Get(ctx, string(add.Key))
		if err == nil {
			number, err = strconv.ParseInt(string(value), 10, 64)
		}
		if err != nil && !errors.Is(err, scatter.ErrNotFound) {
			return err
		}
		tx.Put(string(add.Key), strconv.AppendInt(nil, number+add.By, 10))
	}
	return nil
}

func (d *driver) watch(ctx context.Context, c command) error {
	query := scatter.WatchQuery{
		Key: string(c.Key), Prefix: string(c.Prefix), After: c.After,
		FromNow: c.FromNow, KeysOnly: c.KeysOnly, Whole: c.Whole,
	}
	for event, err := range d.client.Watch(ctx, query) {
		switch {
		case err != nil:
			return err
		case event.Kind == scatter.EventInterrupted:
			log.Print("the watch is reconnecting: ", event.Cause)
		default:
			changes := convertAll(event.Changes, describeChange)
			d.send(c.ID, "item", object{"kind": event.Kind, "id": event.ID, "changes": changes})
		}
	}
	return nil
}

func (d *driver) mirror(ctx context.Context, c command) error {
	mirror := d.client.Mirror(string(c.Prefix))
	defer mirror.Close()
	for view, err := range mirror.Views(ctx) {
		if err != nil {
			return err
		}
		entries := []object{}
		for key, value := range view.All() {
			entries = append(entries, describePair(key, value))
		}
		d.send(c.ID, "item", object{"entries": entries})
	}
	return nil
}

func (d *driver) coordinate(ctx context.Context, c command) (object, error) {
	switch c.Op {
	case "open_session":
		session, err := d.client.OpenSession(ctx, c.TTL.duration())
		if err != nil {
			return nil, err
		}
		d.sessions.Store(c.ID, session)
		return object{"session_id": session.ID()}, nil
	case "is_trusted":
		return object{"trusted": d.session(c).Context().Err() == nil}, nil
	case "await_loss":
		select {
		case <-d.session(c).Context().Done():
			return object{}, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	case "end_session":
		return object{}, d.session(c).Close(ctx)
	case "lock":
		lock, err := d.session(c).Lock(ctx, string(c.Key), c.Value)
		if err != nil {
			return nil, err
		}
		d.locks.Store(c.ID, lock)
		return object{"token": fmt.Sprint(lock.Token())}, nil
	case "unlock":
		return object{}, find[*scatter.Lock](&d.locks, c.Lock).Unlock(ctx)
	default:
		return nil, fmt.Errorf("the command %q is unknown", c.Op)
	}
}
