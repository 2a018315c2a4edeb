// Tickets gives out numbers, as the machine in a waiting room does: none twice, whoever dies.
//
//	CGO_ENABLED=0 go build -o tickets ./examples/tickets
//	argon app run tickets ./tickets --instances 3 --publish 8080:80
//	curl http://SERVER:8080/
//
// One copy leads and counts; the others ask it. It takes a hundred numbers at a time from the
// cluster's keys, and gives them out from memory. The election only saves work: that no number is
// given twice rests on Swap, which one of two leaders would fail at.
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

// block is how many numbers the leader takes at a time. Those that it has left when it dies are
// never given out.
const block = 100

func main() {
	c := cluster.Connect()
	between, err := c.TLS() // only copies of this program ask each other
	if err != nil {
		log.Fatal(err)
	}
	m := &machine{c: c, others: http.Client{Transport: &http.Transport{TLSClientConfig: between}, Timeout: 2 * time.Second}}
	go m.lead()
	go func() {
		l, err := tls.Listen("tcp", ":7000", between)
		if err == nil {
			err = http.Serve(l, http.HandlerFunc(m.count))
		}
		log.Fatal(err)
	}()
	log.Fatal(http.ListenAndServe(":80", http.HandlerFunc(m.ask)))
}

// machine is one copy's.
type machine struct {
	c      *cluster.Client
	others http.Client

	mu        sync.Mutex
	leads     bool
	next, end int // what is left of the block
}

// lead has this copy count whenever it leads.
func (m *machine) lead() {
	set := func(leads bool) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.leads, m.next, m.end = leads, 0, 0
	}
	for {
		lead, err := m.c.Lead(context.Background())
		if err != nil {
			log.Print("leading: ", err)
			time.Sleep(time.Second)
			continue
		}
		set(true)
		<-lead.Context().Done()
		set(false)
	}
}

// count answers other copies with the next number.
func (m *machine) count(w http.ResponseWriter, r *http.Request) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.leads {
		http.Error(w, "another copy leads now", http.StatusServiceUnavailable)
		return
	}
	if m.next == m.end {
		end, err := m.take(r.Context())
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		m.next, m.end = end-block, end
	}
	m.next++
	fmt.Fprintln(w, m.next)
}

// take takes the next block of numbers, and returns its last.
func (m *machine) take(ctx context.Context) (int, error) {
	taken, err := m.c.Get(ctx, "taken")
	if err != nil && !errors.Is(err, cluster.ErrNotFound) {
		return 0, err
	}
	last, _ := strconv.Atoi(string(taken.Value)) // at first there is none
	last += block
	_, err = m.c.Swap(ctx, "taken", []byte(strconv.Itoa(last)), taken.Revision)
	return last, err
}

// ask answers everybody, with what the copy that leads says.
func (m *machine) ask(w http.ResponseWriter, r *http.Request) {
	leader, err := m.c.Leader(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	res, err := m.others.Get(fmt.Sprintf("https://tickets-%d:7000/", leader.Index))
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	defer res.Body.Close()
	w.WriteHeader(res.StatusCode)
	_, _ = io.Copy(w, res.Body) // who asked may be gone
}
