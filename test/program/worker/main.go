// Worker is a cluster-aware app for benchmarks. Every instance works on the jobs of one queue, and submits jobs for HTTP clients.
package main

import (
	"context"
	"log"
	"net/http"
	"time"

	"github.com/argon-cluster/argon/client/cluster"
)

// jobTime is long enough for a failure to interrupt some jobs.
const jobTime = 3 * time.Second

func main() {
	jobs := cluster.Connect().Jobs("echo")
	go func() {
		for ; ; time.Sleep(time.Second) {
			log.Print("work: ", jobs.Work(context.Background(), echo))
		}
	}()
	http.HandleFunc("/submit/{task}", func(w http.ResponseWriter, r *http.Request) {
		id, err := jobs.Submit(r.Context(), []byte(r.PathValue("task")))
		respond(w, []byte(id), err)
	})
	http.HandleFunc("/result/{id}", func(w http.ResponseWriter, r *http.Request) {
		result, err := jobs.Result(r.Context(), r.PathValue("id"))
		respond(w, result, err)
	})
	log.Fatal(http.ListenAndServe(":80", nil))
}

func echo(_ context.Context, task []byte) ([]byte, error) {
	time.Sleep(jobTime)
	return task, nil
}

func respond(w http.ResponseWriter, body []byte, err error) {
	if err != nil {
		log.Print(err)
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	_, _ = w.Write(body)
}
