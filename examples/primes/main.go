// Primes counts the primes below 20 million in parallel on all servers.
//
//	CGO_ENABLED=0 go build -o primes ./examples/primes
//	argon app run primes ./primes --instances all
//	argon app logs primes -f
//
// Every instance is a worker that counts ranges of numbers. The leader distributes the ranges and
// sums the results. If any instance dies, the others continue and the total is still correct.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/argon-cluster/argon/client/cluster"
)

const (
	below = 20_000_000
	part  = 50_000
	// maxInFlight is the maximum number of unfinished jobs that the leader submits at a time.
	maxInFlight = 32
)

func main() {
	ctx := context.Background()
	c := cluster.Connect()
	parts := c.Jobs("parts")
	go func() {
		for {
			log.Print("worker: ", parts.Work(ctx, count)) // Work returns after an unexpected error, so call it again.
			time.Sleep(time.Second)
		}
	}()
	for {
		if err := lead(ctx, c, parts); err != nil {
			log.Print("leader: ", err)
			time.Sleep(time.Second)
		}
	}
}

// count is the job handler. It counts the primes in the range that starts at the number in task.
func count(_ context.Context, task []byte) ([]byte, error) {
	var from int
	if err := json.Unmarshal(task, &from); err != nil {
		return nil, err
	}
	n := 0
	for i := max(from, 2); i < from+part; i++ {
		if isPrime(i) {
			n++
		}
	}
	return strconv.AppendInt(nil, int64(n), 10), nil
}

func isPrime(n int) bool {
	for d := 2; d*d <= n; d++ {
		if n%d == 0 {
			return false
		}
	}
	return true
}

// lead waits until this instance is the leader and then submits a job for every range that has not
// been counted yet.
func lead(ctx context.Context, c *cluster.Client, parts *cluster.Jobs) error {
	leads, err := c.Lead(ctx)
	if err != nil {
		return err
	}
	defer leads.Unlock()
	all, ctx := errgroup.WithContext(leads.Context())
	all.SetLimit(maxInFlight)
	sums := make([]int, below/part)
	for i := range sums {
		all.Go(func() (err error) {
			sums[i], err = countPart(ctx, c, parts, i*part)
			return err
		})
	}
	if err := all.Wait(); err != nil {
		return err
	}
	total := 0
	for _, n := range sums {
		total += n
	}
	fmt.Printf("there are %d primes below %d\n", total, below)
	<-leads.Context().Done() // There is nothing left to do, so remain the leader.
	return nil
}

// countPart returns the number of primes in one range. It stores the result so that the next leader
// can reuse it.
func countPart(ctx context.Context, c *cluster.Client, parts *cluster.Jobs, from int) (int, error) {
	key := fmt.Sprintf("counted/%d", from)
	known, err := c.Get(ctx, key)
	if err == nil {
		return strconv.Atoi(string(known.Value))
	}
	if !errors.Is(err, cluster.ErrNotFound) {
		return 0, err
	}
	result, err := parts.Do(ctx, strconv.AppendInt(nil, int64(from), 10))
	if err != nil {
		return 0, err
	}
	if _, err := c.Put(ctx, key, result); err != nil {
		return 0, err
	}
	return strconv.Atoi(string(result))
}
