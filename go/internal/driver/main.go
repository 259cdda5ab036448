// Driver lets the fault suite call the client. The suite's README, in conformance/, describes the protocol.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"runtime"
	"runtime/pprof"
	"sync"
	"time"

	"scatter.invalid/scatter"
)

// The goroutines of net/http exit shortly after their connections are closed.
const maxExitDelay = 10 * time.Second

type object = map[string]any

type driver struct {
	client *scatter.Client
	// These maps have the IDs of commands as keys.
	cancels, sessions, locks sync.Map

	outputMu sync.Mutex
	output   *json.Encoder
}

func main() {
	before := runtime.NumGoroutine()
	d := &driver{output: json.NewEncoder(os.Stdout)}
	if err := errors.Join(d.serve(os.Stdin), awaitGoroutines(before)); err != nil {
		log.Fatal(err)
	}
}

func (d *driver) serve(input io.Reader) error {
	ctx, cancelAll := context.WithCancel(context.Background())
	var running sync.WaitGroup
	defer func() {
		cancelAll()
		running.Wait()
		if d.client != nil {
			d.client.Close()
		}
	}()
	for decoder := json.NewDecoder(input); ; {
		var c command
		if err := decoder.Decode(&c); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if c.Op == "connect" {
			d.reply(c, object{}, d.connect(c))
			continue
		}
		ctx, cancel := context.WithCancel(ctx)
		d.cancels.Store(c.ID, cancel)
		running.Go(func() {
			defer d.cancels.Delete(c.ID)
			defer cancel()
			result, err := d.execute(ctx, c)
			d.reply(c, result, err)
		})
	}
}

func (d *driver) send(id int, field string, content object) {
	d.outputMu.Lock()
	defer d.outputMu.Unlock()
	if err := d.output.Encode(object{"id": id, field: content}); err != nil {
		log.Fatal(err)
	}
}

func (d *driver) reply(c command, result object, err error) {
	if err != nil {
		d.send(c.ID, "error", describeError(c, err))
	} else {
		d.send(c.ID, "ok", result)
	}
}

func awaitGoroutines(count int) error {
	for start := time.Now(); runtime.NumGoroutine() > count; time.Sleep(10 * time.Millisecond) {
		if time.Since(start) > maxExitDelay {
			var stacks bytes.Buffer
			err := pprof.Lookup("goroutine").WriteTo(&stacks, 1)
			return errors.Join(fmt.Errorf("goroutines were left behind:\n%s", &stacks), err)
		}
	}
	return nil
}
