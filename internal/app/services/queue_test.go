package services_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

func TestQueue(t *testing.T) {
	etcd := catalogtest.Start(t)
	a, b := serve(t, etcd, "p", 1), serve(t, etcd, "p", 2)
	want := func(s *socket, method, path, body string, code int, text string) (location string) {
		t.Helper()
		got, answer, header := s.request(method, path, body)
		if got != code || !strings.Contains(answer, text) {
			t.Errorf("%s %s: %d %s; want %d %s", method, path, got, answer, code, text)
		}
		return header.Get("Location")
	}
	want(a, "POST", "/queue/q/take", "", 204, "")
	want(a, "POST", "/queue/q", "one", 201, `"task":"`)
	first := want(a, "POST", "/queue/q/take?for=1h", "", 200, "one")
	want(b, "POST", "/queue/q/take", "", 204, "")
	want(b, "GET", "/queue/q", "", 200, `{"waiting":0,"taken":1}`)
	want(b, "POST", first+"&for=1m", "", 409, "no longer claimed") // claimed by a
	want(a, "POST", first+"&for=1m", "", 204, "")
	want(a, "POST", first+"&for=0s", "", 204, "") // releases the task
	second := want(b, "POST", "/queue/q/take?wait=1m", "", 200, "one")
	want(a, "DELETE", first, "", 409, "no longer claimed")
	want(b, "DELETE", second, "", 204, "")
	want(b, "DELETE", second, "", 409, "no longer claimed")
	want(b, "GET", "/queue/q", "", 200, `{"waiting":0,"taken":0}`)

	want(a, "POST", "/queue/q", "two", 201, "")
	late := want(a, "POST", "/queue/q/take?for=300ms", "", 200, "two")
	third := want(b, "POST", "/queue/q/take?wait=1m", "", 200, "two")
	want(a, "DELETE", late, "", 409, "no longer claimed")
	b.end() // the instance exits without completing the task
	fourth := want(a, "POST", "/queue/q/take?wait=1m", "", 200, "two")
	if fourth == third {
		t.Error("a reclaimed task has the same number")
	}
	want(a, "DELETE", strings.Split(fourth, "?")[0], "", 204, "")
	want(a, "DELETE", fourth, "", 409, "no longer claimed")

	for _, tc := range []struct{ method, path, text string }{
		{"POST", "/queue/q/take?for=25h", "at most 24h"},
		{"POST", "/queue/q/take?for=soon", "a duration such as 30s"},
		{"POST", "/queue/", "invalid queue name"},
		{"DELETE", "/queue/q/x?number=x", "number=x"},
		{"GET", "/queue/q/x/y", "invalid task ID"},
	} {
		want(a, tc.method, tc.path, "", 400, tc.text)
	}
}

func TestJobs(t *testing.T) {
	etcd := catalogtest.Start(t)
	asks, works := serve(t, etcd, "p", 1), serve(t, etcd, "p", 2)
	const tasks = 20
	var workers sync.WaitGroup
	for range 4 {
		workers.Go(func() {
			for {
				code, body, header := works.request("POST", "/jobs/double/take?wait=2s", "")
				if code != 200 {
					return
				}
				if code, text, _ := works.request("PUT", header.Get("Location"), body+body); code != 204 {
					t.Error(code, text)
				}
			}
		})
	}
	for i := range tasks {
		_, _, header := asks.request("POST", "/jobs/double", fmt.Sprint(i))
		job := header.Get("Location")
		if code, result, _ := asks.request("GET", job+"?wait=1m", ""); code != 200 || result != fmt.Sprintf("%d%d", i, i) {
			t.Error(code, result)
		}
		if code, text, _ := asks.request("DELETE", job, ""); code != 204 {
			t.Error(code, text)
		}
		if code, text, _ := asks.request("GET", job, ""); code != 404 {
			t.Error(code, text)
		}
	}
	workers.Wait()
}

// TestAppOverQuota checks that an app at its storage quota can still drain its queues.
func TestAppOverQuota(t *testing.T) {
	etcd := catalogtest.Start(t)
	s := serve(t, etcd, "p", 1)
	for range 3 {
		s.request("POST", "/jobs/j", "x")
	}
	if _, err := etcd.Put(t.Context(), "full/p", ""); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{"/jobs/j", "/queue/q"} {
		if code, text, _ := s.request("POST", path, "x"); code != 507 || !strings.Contains(text, "storage quota exceeded") {
			t.Errorf("%s: %d %s", path, code, text)
		}
	}
	if code, text, _ := s.request("PUT", "/kv/a", "x"); code != 507 {
		t.Error(code, text)
	}
	late := serve(t, etcd, "p", 2) // an instance that starts after the quota is reached
	for _, tc := range []struct {
		result string
		code   int
	}{{"done", 204}, {strings.Repeat("x", 1000), 507}} {
		_, _, header := late.request("POST", "/jobs/j/take", "")
		if code, text, _ := late.request("PUT", header.Get("Location"), tc.result); code != tc.code {
			t.Errorf("result of %d bytes: %d %s", len(tc.result), code, text)
		}
	}
	if has := late.follow(t, "POST", "/lock/x").next(); has["instance"] != 2.0 {
		t.Error(has)
	}
	if code, text, _ := s.request("DELETE", "/kv/?prefix", ""); code != 200 {
		t.Error(code, text)
	}
}
