package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io/fs"
	"strings"
	"syscall"

	"scatter.invalid/scatter"
)

// The root directory always exists, and has no inode key.
const rootID = "root"

// maxFileBytes is the default limit of a value.
const maxFileBytes = 1 << 20

// A tree is a directory tree under one prefix. Each change is one transaction, so an unknown outcome cannot damage it.
type tree struct {
	client   *scatter.Client
	prefix   string
	quota    int64
	pageSize int
}

func (t tree) inodeKey(id string) string       { return t.prefix + id + "/inode" }
func (t tree) entryKey(id, name string) string { return t.prefix + id + "/entries/" + name }
func (t tree) usedKey() string                 { return t.prefix + "used" }

// An entry links a name to an inode. Files never change, so it can hold the size.
type entry struct {
	Name  string `json:"-"`
	ID    string `json:"id"`
	IsDir bool   `json:"dir,omitempty"`
	Size  int64  `json:"size,omitempty"`
}

func (e entry) encode() []byte {
	value, _ := json.Marshal(e)
	return value
}

// lookUp returns the key and entry of a path. If only the last name is missing, it returns the key with ENOENT.
// The transaction depends on every entry on the way, so it runs again if an ancestor is moved or removed.
func (t tree) lookUp(ctx context.Context, tx *scatter.Tx, path string) (key string, found entry, err error) {
	found = entry{ID: rootID, IsDir: true}
	if path == "/" {
		return "", found, nil
	}
	rest, isAbsolute := strings.CutPrefix(path, "/")
	if !isAbsolute || rest == "." || !fs.ValidPath(rest) {
		return "", entry{}, syscall.EINVAL
	}
	names := strings.Split(rest, "/")
	for i, name := range names {
		if !found.IsDir {
			return "", entry{}, syscall.ENOTDIR
		}
		key, found = t.entryKey(found.ID, name), entry{}
		switch value, err := tx.Get(ctx, key); {
		case errors.Is(err, scatter.ErrNotFound) && i == len(names)-1:
			return key, entry{}, syscall.ENOENT
		case errors.Is(err, scatter.ErrNotFound):
			return "", entry{}, syscall.ENOENT
		case err != nil:
			return "", entry{}, err
		default:
			if err := json.Unmarshal(value, &found); err != nil {
				return "", entry{}, err
			}
		}
	}
	return key, found, nil
}

// link gives an inode a name that is free.
func (t tree) link(ctx context.Context, tx *scatter.Tx, path string, child entry) error {
	switch key, _, err := t.lookUp(ctx, tx, path); {
	case err == nil:
		return syscall.EEXIST
	case key == "":
		return err
	default:
		tx.Put(key, child.encode())
		return nil
	}
}

// transactOn runs a transaction on an existing file or directory.
func (t tree) transactOn(ctx context.Context, path string, isDir bool, f func(*scatter.Tx, string, entry) error) error {
	return t.client.Transact(ctx, func(tx *scatter.Tx) error {
		switch key, found, err := t.lookUp(ctx, tx, path); {
		case err != nil:
			return err
		case found.IsDir == isDir:
			return f(tx, key, found)
		case isDir:
			return syscall.ENOTDIR
		default:
			return syscall.EISDIR
		}
	})
}

func (t tree) mkdir(ctx context.Context, path string) error {
	dir := entry{ID: rand.Text(), IsDir: true}
	return t.client.Transact(ctx, func(tx *scatter.Tx) error {
		tx.Put(t.inodeKey(dir.ID), nil)
		return t.link(ctx, tx, path, dir)
	})
}

func (t tree) create(ctx context.Context, path string, contents []byte) error {
	if len(contents) > maxFileBytes {
		return syscall.EFBIG
	}
	file := entry{ID: rand.Text(), Size: int64(len(contents))}
	err := t.client.Transact(ctx, func(tx *scatter.Tx) error {
		tx.Put(t.inodeKey(file.ID), contents)
		tx.Add(t.usedKey(), file.Size, scatter.IfAtMost(t.usedKey(), t.quota-file.Size))
		return t.link(ctx, tx, path, file)
	})
	if errors.Is(err, scatter.ErrConditionFailed) {
		return syscall.EDQUOT
	}
	return err
}

func (t tree) read(ctx context.Context, path string) (contents []byte, err error) {
	err = t.transactOn(ctx, path, false, func(tx *scatter.Tx, _ string, file entry) (err error) {
		contents, err = tx.Get(ctx, t.inodeKey(file.ID))
		return err
	})
	return contents, err
}

func (t tree) remove(ctx context.Context, path string) error {
	return t.transactOn(ctx, path, false, func(tx *scatter.Tx, key string, file entry) error {
		tx.Delete(key)
		tx.Delete(t.inodeKey(file.ID))
		tx.Add(t.usedKey(), -file.Size)
		return nil
	})
}

func (t tree) rmdir(ctx context.Context, path string) error {
	if path == "/" {
		return syscall.EINVAL
	}
	return t.transactOn(ctx, path, true, func(tx *scatter.Tx, key string, dir entry) error {
		children, err := tx.Scan(ctx, scatter.ScanQuery{Prefix: t.entryKey(dir.ID, ""), Limit: 1})
		if err != nil {
			return err
		}
		if len(children) > 0 {
			return syscall.ENOTEMPTY
		}
		tx.Delete(key)
		tx.Delete(t.inodeKey(dir.ID))
		return nil
	})
}

// rename moves a file or a whole directory to a free name. Each inode has one path, and the transaction depends on both
// paths, so comparing their text rules out a cycle.
func (t tree) rename(ctx context.Context, from, to string) error {
	if from == "/" || strings.HasPrefix(to, from+"/") {
		return syscall.EINVAL
	}
	return t.client.Transact(ctx, func(tx *scatter.Tx) error {
		key, moved, err := t.lookUp(ctx, tx, from)
		if err != nil {
			return err
		}
		tx.Delete(key)
		return t.link(ctx, tx, to, moved)
	})
}

// list returns a page of the entries whose names follow after. A short page is the last one.
func (t tree) list(ctx context.Context, path, after string) (page []entry, err error) {
	var prefix string
	err = t.transactOn(ctx, path, true, func(_ *scatter.Tx, _ string, dir entry) error {
		prefix = t.entryKey(dir.ID, "")
		return nil
	})
	if err != nil {
		return nil, err
	}
	// Outside the transaction, the scan does not conflict with writers. No name contains 0xff, which is not UTF-8.
	query := scatter.ScanQuery{Start: prefix + after + "\x00", End: prefix + "\xff", Limit: t.pageSize}
	for row, err := range t.client.Scan(ctx, query) {
		if err != nil {
			return nil, err
		}
		child := entry{Name: strings.TrimPrefix(row.Key, prefix)}
		if err := json.Unmarshal(row.Value, &child); err != nil {
			return nil, err
		}
		page = append(page, child)
	}
	return page, nil
}
