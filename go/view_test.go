package scatter

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

func TestViewsMatchMapsAndNeverChange(t *testing.T) {
	f, random := &fake{T: t}, rand.New(rand.NewPCG(1, 2))
	var d draft
	var views []View
	var models []map[string][]byte
	model := map[string][]byte{}
	for i := range 3000 {
		key, value := fmt.Sprint(random.IntN(200)), []byte(fmt.Sprint(i))
		if random.IntN(3) == 0 {
			d.delete(key)
			delete(model, key)
		} else {
			d.put(key, value)
			model[key] = value
		}
		if random.IntN(30) == 0 {
			views, models = append(views, d.freeze()), append(models, maps.Clone(model))
		}
	}
	for i, view := range views {
		f.equal([]any{view.Len(), maps.Collect(view.All())}, []any{len(models[i]), models[i]})
		key := fmt.Sprint(i % 20)
		value, ok := view.Get(key)
		f.equal([]any{value, ok}, []any{models[i][key], models[i][key] != nil})
		var keys []string
		for found := range view.Prefix(key) {
			keys = append(keys, found)
		}
		lacksPrefix := func(other string) bool { return !strings.HasPrefix(other, key) }
		f.equal(keys, slices.DeleteFunc(slices.Sorted(maps.Keys(models[i])), lacksPrefix))
		for range view.All() {
			break
		}
	}
}

func TestAChangeCopiesFewNodes(t *testing.T) {
	keys := make([]string, 20_000)
	for i := range keys {
		keys[i] = fmt.Sprintf("%05d", i)
	}
	var d draft
	listing := testing.AllocsPerRun(1, func() {
		d = draft{}
		for _, key := range keys {
			d.put(key, nil)
		}
	})
	next := 0
	change := testing.AllocsPerRun(100, func() {
		d.freeze()
		next += 97
		d.put(keys[next], nil)
	})
	// The expected depth is 18.
	if listing > 1.1*float64(len(keys)) || change > 60 {
		t.Errorf("the listing made %v allocations, and a change %v", listing, change)
	}
}
