// Elect waits to become the leader, and then applies each new configuration. $NAME names the candidate.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"time"

	"scatter.invalid/scatter"
)

func main() {
	client, err := scatter.New(scatter.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	lead := func(ctx context.Context, lock *scatter.Lock) error { // This ctx ends with the lock, and fences writes.
		log.Print("leading with token ", lock.Token())
		config := client.Mirror("config/") // A new mirror is never behind the previous leader.
		defer config.Close()
		for settings, err := range config.States(ctx) {
			if err != nil {
				return err
			}
			if _, err := client.Put(ctx, "status/mode", settings["config/mode"]); err != nil {
				return err
			}
		}
		return nil
	}
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		log.Print("not leading: ", client.WithLock(ctx, "leaders/app", []byte(os.Getenv("NAME")), 10*time.Second, lead))
	}
}
