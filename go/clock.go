package scatter

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	minBackoff = 10 * time.Millisecond
	maxBackoff = time.Second
	// Timers stand still while the host is suspended, so a session reads its stopwatch this often.
	checkInterval = 250 * time.Millisecond
)

func wallClock() time.Time { return time.Now().Round(0) }

// A stopwatch measures time that also passes at the servers. The monotonic clock can stop while the host is suspended,
// and the wall clock can be set back, so the higher of their readings counts.
type stopwatch struct {
	monotonic, wall time.Time
	wallClock       func() time.Time
}

func (c *Client) startStopwatch() stopwatch {
	return stopwatch{time.Now(), c.wallClock(), c.wallClock}
}

func (s stopwatch) elapsed() time.Duration {
	return max(time.Since(s.monotonic), s.wallClock().Sub(s.wall))
}

// sleep returns early if the context ends.
func sleep(ctx context.Context, duration time.Duration) {
	timer := time.NewTimer(duration)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
}

// sleepUntil returns true once no time is left, or false once the context has ended.
func sleepUntil(ctx context.Context, timeLeft func() time.Duration) bool {
	for {
		left := timeLeft()
		if ctx.Err() != nil || left <= 0 {
			return ctx.Err() == nil
		}
		sleep(ctx, min(left, checkInterval))
	}
}

func backoff(failures int) time.Duration {
	limit := min(maxBackoff, minBackoff<<min(failures, 10))
	return limit/2 + rand.N(limit/2)
}

// milliseconds rounds up, so that a short duration does not become zero.
func milliseconds(duration time.Duration) int64 {
	whole := duration.Milliseconds()
	if duration%time.Millisecond > 0 {
		whole++
	}
	return whole
}
