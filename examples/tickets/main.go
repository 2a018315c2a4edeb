// Tickets issues numbers like a ticket dispenser. No number is issued twice,
// even if an instance dies.
//
//	CGO_ENABLED=0 go build -o tickets ./examples/tickets
//	argon app run tickets ./tickets --instances 3 --publish 8080:80
//	curl http://SERVER:8080/
//
// The leader issues the numbers, and the other instances forward requests to it. It reserves a
// hundred numbers at a time in the key-value store and serves them from memory. The election is
// only an optimization: uniqueness depends on Swap, which would fail for one of two concurrent
// leaders.
package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/argon-cluster/argon/client/cluster"
)

// block is how many numbers the leader reserves at a time. Numbers that are unused when the leader
// dies are never issued.
const block = 100

func main() {
	c := cluster.Connect()
	peerTLS, err := c.TLS() // Only instances of this app can connect to each other.
	if err != nil {
		log.Fatal(err)
	}
	m := &dispenser{c: c, peers: http.Client{Transport: &http.Transport{TLSClientConfig: peerTLS}, Timeout: 2 * time.Second}}
	go m.lead()
	go func() {
		l, err := tls.Listen("tcp", ":7000", peerTLS)
		if err == nil {
			err = http.Serve(l, http.HandlerFunc(m.issue))
		}
		log.Fatal(err)
	}()
	log.Fatal(http.ListenAndServe(":80", http.HandlerFunc(m.forward)))
}

// dispenser holds the state of one instance.
type dispenser struct {
	c     *cluster.Client
	peers http.Client

	mu        sync.Mutex
	isLeader  bool
	next, end int // The unused part of the reserved block.
}

// lead campaigns for leadership, and lets this instance issue ticket numbers for as long as it is
// the leader.
func (m *dispenser) lead() {
	set := func(leads bool) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.isLeader, m.next, m.end = leads, 0, 0
	}
	for {
		lead, err := m.c.Lead(context.Background())
		if err != nil {
			log.Print("campaign: ", err)
			time.Sleep(time.Second)
			continue
		}
		set(true)
		<-lead.Context().Done()
		set(false)
	}
}

// issue serves the next number to another instance.
func (m *dispenser) issue(w http.ResponseWriter, r *http.Request) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.isLeader {
		http.Error(w, "this instance is not the leader", http.StatusServiceUnavailable)
		return
	}
	if m.next == m.end {
		end, err := m.reserve(r.Context())
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		m.next, m.end = end-block, end
	}
	m.next++
	fmt.Fprintln(w, m.next)
}

// reserve reserves the next block and returns its last number.
func (m *dispenser) reserve(ctx context.Context) (int, error) {
	taken, err := m.c.Get(ctx, "taken")
	if err != nil && !errors.Is(err, cluster.ErrNotFound) {
		return 0, err
	}
	last, _ := strconv.Atoi(string(taken.Value)) // The key does not exist at first.
	last += block
	_, err = m.c.Swap(ctx, "taken", []byte(strconv.Itoa(last)), taken.Revision)
	return last, err
}

// forward serves a client request by proxying it to the leader.
func (m *dispenser) forward(w http.ResponseWriter, r *http.Request) {
	leader, err := m.c.Leader(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	res, err := m.peers.Get(fmt.Sprintf("https://tickets-%d:7000/", leader.Index))
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	defer res.Body.Close()
	w.WriteHeader(res.StatusCode)
	_, _ = io.Copy(w, res.Body) // The client may have disconnected.
}
