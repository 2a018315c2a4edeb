package services

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/catalog"
)

// Each task in a queue is an etcd key, which is deleted when the task completes. A worker claims a
// task by creating a second key, the claim key. The claim key is deleted when the worker's session
// ends or the claim's time limit expires. The task is then available again. The claim key's
// revision is the worker's fencing token. A later claim has a higher token, and only the current
// claim's token is valid.

const (
	// defaultClaimTime and maxClaimTime are the default and maximum time limits of a claim.
	defaultClaimTime, maxClaimTime = time.Minute, 24 * time.Hour
	// taskPageSize is the number of tasks listed at once. A worker picks at random among up to
	// maxCandidates unclaimed tasks, so that workers do not all contend for the same one.
	taskPageSize, maxCandidates = 256, 16
	// smallResult is the size in bytes up to which a job's result counts as small. A small result
	// uses no more space than the task that it replaces, so it is stored even if the app is over
	// its quota. Otherwise an overfull queue could never drain.
	smallResult = 128
)

// queue is either a task queue (/queue/NAME) or a job queue (/jobs/NAME) of one app.
type queue struct {
	// path is the queue's URL path, and prefix is its key prefix.
	path, prefix string
	// results is true if the queue keeps the result of each completed task until a client deletes
	// it.
	results bool
}

func (q queue) task(id string) string     { return q.prefix + "task/" + id }
func (q queue) claimKey(id string) string { return q.prefix + "sign/taker/" + id }
func (q queue) result(id string) string   { return q.prefix + "result/" + id }

// signalPrefix returns the etcd key prefix that idle workers watch for available tasks. The keys
// that record workers' claims on tasks are under this prefix. So is the key "added", which is
// written with each new task.
func (q queue) signalPrefix() string { return q.prefix + "sign/" }
func (q queue) added() string        { return q.signalPrefix() + "added" }

func (d *backend) serveQueue(w http.ResponseWriter, r *http.Request, rest string) error {
	return d.serveTasks(w, r, "queue", rest, false)
}

func (d *backend) serveJobs(w http.ResponseWriter, r *http.Request, rest string) error {
	return d.serveTasks(w, r, "jobs", rest, true)
}

// serveTasks serves /queue/NAME and /jobs/NAME.
func (d *backend) serveTasks(w http.ResponseWriter, r *http.Request, kind, rest string, results bool) error {
	name, id, _ := strings.Cut(rest, "/")
	if err := errors.Join(checkName("queue", name), checkID(id)); err != nil {
		return err
	}
	q := queue{path: "/" + kind + "/" + name, prefix: kind + "/" + name + "/", results: results}
	claimed := r.URL.Query().Has("number")
	switch {
	case id == "" && r.Method == http.MethodPost:
		return d.addTask(w, r, q)
	case id == "" && r.Method == http.MethodGet:
		return d.countTasks(w, r, q)
	case id == "take" && r.Method == http.MethodPost:
		return d.takeTask(w, r, q)
	case id == "" || id == "take":
		return wrongMethod(r, "GET or POST "+q.path, "POST "+q.path+"/take")
	case claimed && r.Method == http.MethodPost:
		return d.extendTask(w, r, q, id)
	case claimed && (r.Method == http.MethodDelete || r.Method == http.MethodPut && results):
		return d.completeTask(w, r, q, id)
	case !claimed && r.Method == http.MethodGet && results:
		return d.getResult(w, r, q, id)
	case !claimed && r.Method == http.MethodDelete:
		return d.removeTask(w, r, q, id)
	}
	return wrongMethod(r, "the Location from the take response", "DELETE without a number")
}

func checkID(id string) error {
	if len(id) > maxName || strings.Contains(id, "/") {
		return badRequest("invalid task ID %q", id)
	}
	return nil
}

func (d *backend) addTask(w http.ResponseWriter, r *http.Request, q queue) error {
	body, err := readBody(w, r)
	if err != nil {
		return err
	}
	id := catalog.NewID()
	_, err = d.metered.Txn(r.Context()).Then(clientv3.OpPut(q.task(id), string(body)), clientv3.OpPut(q.added(), "")).Commit()
	if err != nil {
		return err
	}
	w.Header().Set("Location", q.path+"/"+id)
	reply(w, http.StatusCreated, struct {
		Task string `json:"task"`
	}{id})
	return nil
}

func (d *backend) countTasks(w http.ResponseWriter, r *http.Request, q queue) error {
	count := func(prefix string) clientv3.Op {
		return clientv3.OpGet(prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	}
	res, err := d.internal.Txn(r.Context()).Then(count(q.task("")), count(q.claimKey("")), count(q.result(""))).Commit()
	if err != nil {
		return err
	}
	n := func(i int) int64 { return res.Responses[i].GetResponseRange().GetCount() }
	reply(w, http.StatusOK, struct {
		Waiting int64 `json:"waiting"`
		Taken   int64 `json:"taken"`
		Results int64 `json:"results,omitempty"`
	}{n(0) - n(1), n(1), n(2)})
	return nil
}

// takeTask claims a task for the caller, waiting for one if the queue is empty.
func (d *backend) takeTask(w http.ResponseWriter, r *http.Request, q queue) error {
	limit, err1 := duration(r, "for", defaultClaimTime, maxClaimTime)
	timeout, err2 := duration(r, "wait", 0, 0)
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	if _, err := readBody(w, r); err != nil { // net/http detects a closed connection only after the body is read
		return err
	}
	if d.claims.isFull() {
		return errTooManyClaims
	}
	l, err := d.awaitSession(r.Context())
	if err != nil {
		return err
	}
	ctx, cancel := l.bind(r.Context())
	defer cancel()
	waiting, stop := context.WithTimeout(ctx, timeout)
	defer stop()
	for {
		t, revision, err := d.tryTake(ctx, q, l)
		if err != nil {
			return err
		}
		if t != nil {
			d.startClaimTimer(l, taskClaim{q.claimKey(t.id), t.number}, limit)
			w.Header().Set("Location", fmt.Sprintf("%s/%s?number=%d", q.path, t.id, t.number))
			w.Header().Set("Content-Type", "application/octet-stream")
			_, _ = w.Write(t.body)
			return nil
		}
		// Wait for an event, but ignore the claims of other workers.
		err = d.awaitEvent(waiting, q.signalPrefix(), revision, func(e *clientv3.Event) bool {
			return e.Type == clientv3.EventTypeDelete || string(e.Kv.Key) == q.added()
		}, clientv3.WithPrefix())
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case waiting.Err() != nil:
			w.WriteHeader(http.StatusNoContent)
			return nil
		case err != nil:
			return err
		}
	}
}

type task struct {
	id     string
	number int64
	body   []byte
}

// tryTake claims an unclaimed task. If there is none, it returns nil and the revision that it read.
func (d *backend) tryTake(ctx context.Context, q queue, l *session) (*task, int64, error) {
	for {
		id, revision, err := d.freeTask(ctx, q)
		if err != nil || id == "" {
			return nil, revision, err
		}
		mine := catalog.NewID()
		res, err := d.internal.Txn(ctx).
			If(clientv3.Compare(clientv3.CreateRevision(q.task(id)), "!=", 0),
				clientv3.Compare(clientv3.CreateRevision(q.claimKey(id)), "=", 0)).
			Then(clientv3.OpPut(q.claimKey(id), mine, clientv3.WithLease(l.lease)), clientv3.OpGet(q.task(id))).
			Commit()
		if err != nil {
			d.drop(l, q.claimKey(id), clientv3.Compare(clientv3.Value(q.claimKey(id)), "=", mine)) // the put may have been applied
			return nil, 0, err
		}
		if res.Succeeded {
			return &task{id: id, number: res.Header.Revision, body: res.Responses[1].GetResponseRange().GetKvs()[0].Value}, 0, nil
		}
	}
}

// freeTask picks one of the oldest unclaimed tasks. It returns an empty ID if there is none.
func (d *backend) freeTask(ctx context.Context, q queue) (id string, revision int64, err error) {
	from, end := q.task(""), clientv3.GetPrefixRangeEnd(q.task(""))
	for {
		res, err := d.internal.Txn(ctx).Then(
			clientv3.OpGet(q.claimKey(""), clientv3.WithPrefix(), clientv3.WithKeysOnly()),
			clientv3.OpGet(from, clientv3.WithRange(end), clientv3.WithLimit(taskPageSize), clientv3.WithKeysOnly()),
		).Commit()
		if err != nil {
			return "", 0, err
		}
		taken := map[string]bool{}
		for _, kv := range res.Responses[0].GetResponseRange().GetKvs() {
			taken[strings.TrimPrefix(string(kv.Key), q.claimKey(""))] = true
		}
		var free []string
		tasks := res.Responses[1].GetResponseRange()
		for _, kv := range tasks.GetKvs() {
			if id := strings.TrimPrefix(string(kv.Key), q.task("")); !taken[id] && len(free) < maxCandidates {
				free = append(free, id)
			}
		}
		if len(free) > 0 {
			return free[rand.IntN(len(free))], res.Header.Revision, nil
		}
		if !tasks.GetMore() {
			return "", res.Header.Revision, nil
		}
		from = string(tasks.Kvs[len(tasks.Kvs)-1].Key) + "\x00"
	}
}

// completeTask completes a task for the worker that claimed it, and removes it from the queue.
func (d *backend) completeTask(w http.ResponseWriter, r *http.Request, q queue, id string) error {
	number, err := numberOf(r)
	if err != nil {
		return err
	}
	body, err := readBody(w, r)
	if err != nil {
		return err
	}
	done := []clientv3.Op{clientv3.OpDelete(q.claimKey(id)), clientv3.OpDelete(q.task(id))}
	if q.results {
		done = append(done, clientv3.OpPut(q.result(id), string(body)))
	}
	client := d.internal
	if len(body) > smallResult {
		client = d.metered
	}
	res, err := client.Txn(r.Context()).
		If(clientv3.Compare(clientv3.ModRevision(q.claimKey(id)), "=", number)).
		Then(done...).Commit()
	if err != nil {
		return err
	}
	d.claims.remove(taskClaim{q.claimKey(id), number})
	if !res.Succeeded {
		return claimLostError(q, id)
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func claimLostError(q queue, id string) error {
	return httpError{
		http.StatusConflict, fmt.Sprintf("task %s of %s is no longer claimed by this worker: the claim expired or the task is complete",
			id, q.path),
	}
}

func numberOf(r *http.Request) (int64, error) {
	text := r.URL.Query().Get("number")
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n <= 0 {
		return 0, badRequest("invalid query parameter number=%s: want the number returned with the task", text)
	}
	return n, nil
}

// extendTask resets a claim's time limit. A limit of zero releases the task immediately.
func (d *backend) extendTask(w http.ResponseWriter, r *http.Request, q queue, id string) error {
	number, err1 := numberOf(r)
	limit, err2 := duration(r, "for", defaultClaimTime, maxClaimTime)
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	if !d.claims.extend(taskClaim{q.claimKey(id), number}, limit) {
		return claimLostError(q, id)
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// removeTask deletes a task and its result, even if the task is claimed.
func (d *backend) removeTask(w http.ResponseWriter, r *http.Request, q queue, id string) error {
	res, err := d.internal.Txn(r.Context()).Then(
		clientv3.OpDelete(q.task(id)), clientv3.OpDelete(q.claimKey(id)), clientv3.OpDelete(q.result(id)),
	).Commit()
	if err == nil {
		d.claims.remove(taskClaim{q.claimKey(id), res.Header.Revision})
		w.WriteHeader(http.StatusNoContent)
	}
	return err
}

// getResult returns a job's result, waiting for it if requested.
func (d *backend) getResult(w http.ResponseWriter, r *http.Request, q queue, id string) error {
	timeout, err := duration(r, "wait", 0, 0)
	if err != nil {
		return err
	}
	waiting, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()
	for {
		res, err := d.internal.Txn(r.Context()).Then(clientv3.OpGet(q.result(id)),
			clientv3.OpGet(q.task(id), clientv3.WithCountOnly())).Commit()
		if err != nil {
			return err
		}
		if kvs := res.Responses[0].GetResponseRange().GetKvs(); len(kvs) > 0 {
			w.Header().Set("Content-Type", "application/octet-stream")
			_, _ = w.Write(kvs[0].Value)
			return nil
		}
		if res.Responses[1].GetResponseRange().GetCount() == 0 {
			return httpError{http.StatusNotFound, fmt.Sprintf("%s has no task %s", q.path, id)}
		}
		err = d.awaitChange(waiting, q.result(id), res.Header.Revision)
		switch {
		case r.Context().Err() != nil:
			return r.Context().Err()
		case waiting.Err() != nil:
			w.WriteHeader(http.StatusNoContent)
			return nil
		case err != nil:
			return err
		}
	}
}
