// Files keeps a directory tree in Scatter. docs/how-to/modelling.md explains its design.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"

	"scatter.invalid/scatter"
)

const usage = `usage: files [FLAGS] COMMAND
Paths begin with a slash. $SCATTER_GATEWAY names the servers. Errors exit with 2. The commands are:
  mkdir PATH, rmdir PATH, create PATH < CONTENTS, read PATH, rm PATH, mv FROM TO
  ls PATH [AFTER]   lists one page, which begins after the name AFTER
  check             reports damage, and exits with 1 if there is any
  stress            races all operations below /stress-*, and prints their outcomes, until Ctrl-C`

var errDamaged = errors.New("the tree is damaged")

func main() {
	if err := start(); err != nil {
		fmt.Fprintln(os.Stderr, "files:", err)
		if errors.Is(err, errDamaged) {
			os.Exit(1)
		}
		os.Exit(2)
	}
}

func start() (err error) {
	var t tree
	var config scatter.Config
	flag.StringVar(&t.prefix, "prefix", "files/", "the `prefix` of all keys, which ends in a slash")
	flag.Int64Var(&t.quota, "quota", 1<<30, "the most `bytes` in all files")
	flag.IntVar(&t.pageSize, "page", 1000, "the `keys` in a page of ls or check")
	flag.DurationVar(&config.Timeout, "timeout", 0, "the time limit of a request with its retries (default 30s)")
	flag.Usage = func() { fmt.Fprintln(os.Stderr, usage); flag.PrintDefaults() }
	flag.Parse()
	if flag.NArg() == 0 || !strings.HasSuffix(t.prefix, "/") || t.quota < 0 || t.pageSize < 1 {
		return errors.New(usage)
	}
	if t.client, err = scatter.New(config); err != nil {
		return err
	}
	defer t.client.Close()
	return run(context.Background(), t, flag.Arg(0), flag.NArg()-1)
}

func run(ctx context.Context, t tree, command string, arguments int) error {
	path, second := flag.Arg(1), flag.Arg(2)
	switch fmt.Sprint(command, " ", arguments) {
	case "mkdir 1":
		return t.mkdir(ctx, path)
	case "rmdir 1":
		return t.rmdir(ctx, path)
	case "rm 1":
		return t.remove(ctx, path)
	case "mv 2":
		return t.rename(ctx, path, second)
	case "create 1":
		contents, err := io.ReadAll(io.LimitReader(os.Stdin, maxFileBytes+1))
		if err != nil {
			return err
		}
		return t.create(ctx, path, contents)
	case "read 1":
		contents, err := t.read(ctx, path)
		if err == nil {
			_, err = os.Stdout.Write(contents)
		}
		return err
	case "ls 1", "ls 2":
		page, err := t.list(ctx, path, second)
		for _, child := range page {
			if child.IsDir {
				fmt.Printf("%s/\n", child.Name)
			} else {
				fmt.Printf("%s %d\n", child.Name, child.Size)
			}
		}
		return err
	case "check 0":
		return check(ctx, t)
	case "stress 0":
		return stress(ctx, t)
	default:
		return errors.New(usage)
	}
}

func check(ctx context.Context, t tree) error {
	// An interrupted scan frees its snapshot.
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt)
	defer stop()
	c, err := t.takeCensus(ctx)
	if err != nil {
		return err
	}
	if damage := c.damage(); len(damage) > 0 {
		fmt.Println(strings.Join(damage, "\n"))
		return errDamaged
	}
	fmt.Printf("correct: %d inodes hold %d bytes\n", len(c.inodes), c.bytes)
	return nil
}
