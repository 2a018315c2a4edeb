// Primes counts the primes below 20 million on all servers at once.
//
//	CGO_ENABLED=0 go build -o primes ./examples/primes
//	argon app run primes ./primes --instances all
//	argon app logs primes -f
//
// Every copy counts parts. One leads: it hands the parts out, and adds up. Whichever copy dies, the
// others go on, and the sum is right.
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
	// atOnce is how many parts are handed out at the same time.
	atOnce = 32
)

func main() {
	ctx := context.Background()
	c := cluster.Connect()
	parts := c.Jobs("parts")
	go func() {
		for {
			log.Print("counting: ", parts.Work(ctx, count)) // it ends when the cluster can't answer
			time.Sleep(time.Second)
		}
	}()
	for {
		if err := lead(ctx, c, parts); err != nil {
			log.Print("leading: ", err)
			time.Sleep(time.Second)
		}
	}
}

// count is one part's work: how many primes there are from a number on.
func count(_ context.Context, task []byte) ([]byte, error) {
	var from int
	if err := json.Unmarshal(task, &from); err != nil {
		return nil, err
	}
	n := 0
	for i := max(from, 2); i < from+part; i++ {
		if prime(i) {
			n++
		}
	}
	return strconv.AppendInt(nil, int64(n), 10), nil
}

func prime(n int) bool {
	for d := 2; d*d <= n; d++ {
		if n%d == 0 {
			return false
		}
	}
	return true
}

// lead waits until this copy leads, and has all parts counted that are not yet.
func lead(ctx context.Context, c *cluster.Client, parts *cluster.Jobs) error {
	leads, err := c.Lead(ctx)
	if err != nil {
		return err
	}
	defer leads.Unlock()
	all, ctx := errgroup.WithContext(leads.Context())
	all.SetLimit(atOnce)
	sums := make([]int, below/part)
	for i := range sums {
		all.Go(func() (err error) {
			sums[i], err = counted(ctx, c, parts, i*part)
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
	<-leads.Context().Done() // and leads on: there is nothing else to do
	return nil
}

// counted is the count of a part, which the next leader finds.
func counted(ctx context.Context, c *cluster.Client, parts *cluster.Jobs, from int) (int, error) {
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
