package main

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"scatter.invalid/scatter"
)

// A census is the structure of a tree at one moment. Its memory grows with the number of inodes, not with their bytes.
type census struct {
	inodes map[string]bool
	// parents has the directory of each entry that names an inode.
	parents map[string][]string
	// bytes is the size of all files, and used is the counter.
	bytes, used int64
	invalid     []string
}

// takeCensus reads the whole tree while others change it.
func (t tree) takeCensus(ctx context.Context) (*census, error) {
	c := &census{inodes: map[string]bool{}, parents: map[string][]string{}}
	query := scatter.ScanQuery{Prefix: t.prefix, Snapshot: true, PageSize: t.pageSize}
	for row, err := range t.client.Scan(ctx, query) {
		if err != nil {
			return nil, err
		}
		c.count(t, row)
	}
	return c, nil
}

func (c *census) count(t tree, row scatter.Entry) {
	id, _, _ := strings.Cut(strings.TrimPrefix(row.Key, t.prefix), "/")
	var child entry
	switch used, err := strconv.ParseInt(string(row.Value), 10, 64); {
	case row.Key == t.usedKey() && err == nil:
		c.used = used
	case row.Key == t.inodeKey(id):
		c.inodes[id] = true
		c.bytes += int64(len(row.Value))
	case strings.HasPrefix(row.Key, t.entryKey(id, "")) && json.Unmarshal(row.Value, &child) == nil:
		c.parents[child.ID] = append(c.parents[child.ID], id)
	default:
		c.invalid = append(c.invalid, "invalid key: "+row.Key)
	}
}

// damage returns a sorted line for each broken rule.
func (c *census) damage() []string {
	lines := slices.Clone(c.invalid)
	if c.bytes != c.used {
		lines = append(lines, fmt.Sprintf("wrong sum: the files have %d bytes, and the counter is %d", c.bytes, c.used))
	}
	for id, parents := range c.parents {
		if !c.inodes[id] {
			lines = append(lines, fmt.Sprintf("dangling entry: %s names %s", parents[0], id))
		}
	}
	for id := range c.inodes {
		switch parents := c.parents[id]; {
		case len(parents) > 1:
			lines = append(lines, "several names: "+id)
		case len(parents) == 0 || (parents[0] != rootID && !c.inodes[parents[0]]):
			lines = append(lines, "orphan: "+id)
		case c.isOwnAncestor(id):
			lines = append(lines, "cycle: "+id)
		}
	}
	slices.Sort(lines)
	return lines
}

func (c *census) isOwnAncestor(id string) bool {
	// The bound ends the walk from an inode that hangs below a cycle.
	for at, steps := id, 0; len(c.parents[at]) > 0 && steps < len(c.parents); steps++ {
		if at = c.parents[at][0]; at == id {
			return true
		}
	}
	return false
}
