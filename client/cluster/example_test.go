package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/argon-cluster/argon/client/cluster"
)

// This example increments a counter shared by all instances. An instance that loses the race
// retries.
func ExampleClient_Swap() {
	ctx := context.Background()
	c := cluster.ConnectTo(socket) // Use cluster.Connect() in an app.
	defer c.Close()
	for range 3 {
		for {
			now, err := c.Get(ctx, "visitors")
			if err != nil && !errors.Is(err, cluster.ErrNotFound) {
				log.Fatal(err)
			}
			n, _ := strconv.Atoi(string(now.Value))
			_, err = c.Swap(ctx, "visitors", []byte(strconv.Itoa(n+1)), now.Revision)
			if err == nil {
				fmt.Println("visitor", n+1)
				break
			}
			if !errors.Is(err, cluster.ErrChanged) {
				log.Fatal(err)
			}
		}
	}
	// Output:
	// visitor 1
	// visitor 2
	// visitor 3
}

// Only one instance at a time runs the code between Lock and Unlock.
func ExampleClient_Lock() {
	ctx := context.Background()
	c := cluster.ConnectTo(socket)
	defer c.Close()
	lock, err := c.Lock(ctx, "report")
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Unlock()
	if lock.Context().Err() == nil { // The context is canceled if the lock is lost.
		fmt.Println("this instance writes the report")
	}
	// Output: this instance writes the report
}

// All instances run this code. One becomes the leader, and another takes over when it exits.
func ExampleClient_Lead() {
	ctx := context.Background()
	c := cluster.ConnectTo(socket)
	defer c.Close()
	lead, err := c.Lead(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer lead.Unlock()
	leader, err := c.Leader(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("instance", leader.Index, "on", leader.Server, "leads")
	// Output: instance 1 on s1 leads
}

// One instance processes each task. If that instance dies, another takes the task over.
func ExampleQueue() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	c := cluster.ConnectTo(socket)
	defer c.Close()
	mails := c.Queue("mails")
	if err := mails.Add(ctx, []byte("to alice")); err != nil {
		log.Fatal(err)
	}
	_ = mails.Work(ctx, func(_ context.Context, mail []byte) error {
		fmt.Println("sent", string(mail))
		time.AfterFunc(time.Second/2, cancel) // A real app would keep running.
		return nil
	})
	// Output: sent to alice
}

// One instance submits a job, and any instance computes the result.
func ExampleJobs() {
	ctx, cancel := context.WithCancel(context.Background())
	c := cluster.ConnectTo(socket)
	defer c.Close()
	squares := c.Jobs("squares")
	done := make(chan struct{})
	go func() { // Every instance runs a worker.
		defer close(done)
		_ = squares.Work(ctx, func(_ context.Context, task []byte) ([]byte, error) {
			n, err := strconv.Atoi(string(task))
			return []byte(strconv.Itoa(n * n)), err
		})
	}()
	result, err := squares.Do(ctx, []byte("12"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(string(result))
	cancel()
	<-done
	// Output: 144
}

// Any etcd client works, in any language.
func ExampleClient_Etcd() {
	ctx := context.Background()
	c := cluster.ConnectTo(socket)
	defer c.Close()
	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{c.Etcd()}, Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	defer etcd.Close()
	if _, err := etcd.Put(ctx, "color", "red"); err != nil {
		log.Fatal(err)
	}
	color, err := c.Get(ctx, "color") // Both clients see the same keys.
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(string(color.Value))
	// Output: red
}
