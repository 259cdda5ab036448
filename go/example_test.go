package scatter_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"time"

	"scatter.invalid/scatter"
)

func connect() *scatter.Client {
	client, err := scatter.New(scatter.Config{}) // $SCATTER_GATEWAY, or http://127.0.0.1:8080
	check(err)
	return client
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func Example() {
	ctx, client := context.Background(), connect()
	defer client.Close()

	version, err := client.Put(ctx, "users/ada", []byte("guest"), scatter.WithTTL(time.Hour))
	check(err)
	_, err = client.Put(ctx, "users/ada", []byte("admin"), scatter.IfVersion("users/ada", version))
	check(err)
	if _, err := client.Get(ctx, "users/eve"); errors.Is(err, scatter.ErrNotFound) {
		fmt.Println("no such user")
	}
	for entry, err := range client.Scan(ctx, scatter.ScanQuery{Prefix: "users/"}) {
		check(err)
		fmt.Printf("%s is %s\n", entry.Key, entry.Value)
	}
	// Output:
	// no such user
	// users/ada is admin
}

func ExampleClient_Page() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	_, err := client.Commit(ctx, []scatter.Op{
		scatter.OpPut("photos/2026/beach.png", []byte("sand")),
		scatter.OpPut("photos/index", []byte("beach"), scatter.WithMeta([]byte("text/plain"))),
	})
	check(err)

	query := scatter.PageQuery{Prefix: "photos/", Delimiter: "/", KeysOnly: true}
	for {
		page, err := client.Page(ctx, query)
		check(err)
		for _, folder := range page.Folders {
			fmt.Println(folder)
		}
		for _, entry := range page.Entries {
			fmt.Printf("%s: %d bytes of %s\n", entry.Key, entry.Size, entry.Meta)
		}
		if query.Cursor = page.Cursor; query.Cursor == "" {
			break
		}
	}
	// Output:
	// photos/2026/
	// photos/index: 5 bytes of text/plain
}

func ExampleClient_Scan_snapshot() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	_, err := client.Put(ctx, "logs/1", []byte("started"))
	check(err)

	total := 0
	for entry, err := range client.Scan(ctx, scatter.ScanQuery{Prefix: "logs/", KeysOnly: true, Snapshot: true}) {
		check(err)
		total += entry.Size
	}
	fmt.Println(total)
	// Output: 7
}

func ExampleClient_Commit() {
	ctx, client := context.Background(), connect()
	defer client.Close()

	transfer := []scatter.Op{scatter.OpAdd("accounts/ada", -30), scatter.OpAdd("accounts/bob", 30)}
	switch _, err := client.Commit(ctx, transfer, scatter.IfAtLeast("accounts/ada", 30)); {
	case errors.Is(err, scatter.ErrUnknownOutcome):
		fmt.Println("the transfer may have happened")
	case errors.Is(err, scatter.ErrConditionFailed):
		fmt.Println("the balance is too low")
	case err != nil:
		fmt.Println("nothing was transferred:", err)
	}
	// Output: the balance is too low
}

func ExampleClient_Transact() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	_, err := client.Put(ctx, "savings/ada", []byte("70"))
	check(err)

	err = client.Transact(ctx, func(tx *scatter.Tx) error {
		value, err := tx.Get(ctx, "savings/ada")
		if err != nil {
			return err
		}
		balance, err := strconv.Atoi(string(value))
		if err != nil {
			return err
		}
		tx.Put("savings/ada", []byte(strconv.Itoa(balance*110/100)))
		return nil
	})

	check(err)
	entry, err := client.Get(ctx, "savings/ada")
	check(err)
	fmt.Println(string(entry.Value))
	// Output: 77
}

func ExampleTx_Scan() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	_, err := client.Commit(ctx, []scatter.Op{
		scatter.OpPut("tree/docs", nil), scatter.OpPut("counts/directories", []byte("1")),
	})
	check(err)

	err = client.Transact(ctx, func(tx *scatter.Tx) error {
		children, err := tx.Scan(ctx, scatter.ScanQuery{Prefix: "tree/docs/", Limit: 1})
		if err != nil {
			return err
		}
		if len(children) > 0 {
			return errors.New("the directory is not empty")
		}
		tx.Delete("tree/docs")
		tx.Add("counts/directories", -1)
		return nil
	})

	check(err)
	entry, err := client.Get(ctx, "counts/directories")
	check(err)
	fmt.Println(string(entry.Value))
	// Output: 0
}

func ExampleClient_Watch() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	_, err := client.Put(ctx, "jobs/1", []byte("build"))
	check(err)

	for event, err := range client.Watch(ctx, scatter.WatchQuery{Prefix: "jobs/"}) {
		check(err)
		for _, change := range event.Changes {
			fmt.Printf("%s: %s\n", change.Key, change.Value)
		}
		if event.Kind == scatter.EventLive {
			break
		}
	}
	// Output: jobs/1: build
}

func ExampleClient_Mirror() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	_, err := client.Put(ctx, "flags/colour", []byte("blue"))
	check(err)

	flags := client.Mirror("flags/")
	defer flags.Close()
	state, err := flags.State(ctx) // Only the first call waits.
	check(err)
	fmt.Println(string(state["flags/colour"]))
	// Output: blue
}

func ExampleMirror_View() {
	ctx, client := context.Background(), connect()
	defer client.Close()
	_, err := client.Put(ctx, "routes/eu/paris", []byte("10.0.0.7"))
	check(err)

	routes := client.Mirror("routes/")
	defer routes.Close()
	view, err := routes.View(ctx)
	check(err)
	for key, value := range view.Prefix("routes/eu/") {
		fmt.Printf("%s: %s\n", key, value)
	}
	// Output: routes/eu/paris: 10.0.0.7
}

func ExampleClient_WithLock() {
	ctx, client := context.Background(), connect()
	defer client.Close()

	err := client.WithLock(ctx, "locks/invoices", nil, 15*time.Second, func(ctx context.Context, _ *scatter.Lock) error {
		// The cluster applies this write only while the lock is held.
		_, err := client.Put(ctx, "invoices/today", []byte("sent"))
		return err
	})
	fmt.Println(err)
	// Output: <nil>
}

func ExampleLock_Guard() {
	ctx, client := context.Background(), connect()
	defer client.Close()

	session, err := client.OpenSession(ctx, 15*time.Second)
	check(err)
	defer session.Close(ctx)
	_, err = client.Put(ctx, "workers/1", []byte("10.0.0.1:80"), scatter.WithSession(session.ID()))
	check(err)

	lock, err := session.Lock(ctx, "locks/report", []byte("worker 1"))
	check(err)
	ctx, cancel := lock.Guard(ctx) // Shadow ctx, so that no write can miss the fence.
	defer cancel()
	_, err = client.Put(ctx, "reports/today", []byte("done"))
	check(err)
	check(lock.Unlock(ctx))

	_, err = client.Put(ctx, "reports/today", []byte("too late"))
	fmt.Println(errors.Is(err, scatter.ErrLockLost))
	// Output: true
}
