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

// A counter that all copies count on: who was slower begins anew.
func ExampleClient_Swap() {
	ctx := context.Background()
	c := cluster.ConnectTo(socket) // cluster.Connect() in a program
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

// Only one copy at a time does what is between Lock and Unlock.
func ExampleClient_Lock() {
	ctx := context.Background()
	c := cluster.ConnectTo(socket)
	defer c.Close()
	lock, err := c.Lock(ctx, "report")
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Unlock()
	if lock.Context().Err() == nil { // it ends if the lock is lost
		fmt.Println("this copy writes the report")
	}
	// Output: this copy writes the report
}

// All copies run this; one of them leads, and another one when that ends.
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
	// Output: copy 1 on s1 leads
}

// A task is done by one of the copies, and by another one if that dies.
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
		time.AfterFunc(time.Second/2, cancel) // a program would go on
		return nil
	})
	// Output: sent to alice
}

// One copy wants something computed, any of them does it.
func ExampleJobs() {
	ctx, cancel := context.WithCancel(context.Background())
	c := cluster.ConnectTo(socket)
	defer c.Close()
	squares := c.Jobs("squares")
	done := make(chan struct{})
	go func() { // in all copies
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

// Any client of etcd works, in any language.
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
	color, err := c.Get(ctx, "color") // the same keys
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(string(color.Value))
	// Output: red
}
