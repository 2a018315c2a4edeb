package services_test

import (
	"bufio"
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

// TestKeys runs a sequence of key-value requests.
func TestKeys(t *testing.T) {
	s := serve(t, catalogtest.Start(t), "p", 1)
	_, _, made := s.request("PUT", "/kv/color", "red")
	tag := made.Get("ETag")
	for _, tc := range []struct {
		method, path, body string
		headers            []string
		code               int
		want               string // substring of the response
	}{
		{"GET", "/kv/color", "", nil, 200, "red"},
		{"GET", "/kv/taste", "", nil, 404, `{"error":"key taste not found"}`},
		{"PUT", "/kv/color", "blue", []string{"If-None-Match", "*"}, 412, "is at revision"},
		{"PUT", "/kv/color", "blue", []string{"If-Match", tag}, 200, `"revision":`},
		{"PUT", "/kv/color", "green", []string{"If-Match", tag}, 412, "is at revision"},
		{"PUT", "/kv/taste", "sweet", []string{"If-Match", "*"}, 412, "key taste not found"},
		{"PUT", "/kv/taste", "sweet", []string{"If-None-Match", "*"}, 200, ""},
		{"PUT", "/kv/taste", "sweet", []string{"If-Match", "new"}, 400, "ETag"},
		{"PUT", "/kv/a//b/../c", "odd", nil, 200, ""},
		{"PUT", "/kv/binary", "\xff", nil, 200, ""},
		{"GET", "/kv/?prefix&limit=2", "", nil, 200, `"key":"a//b/../c","value":"odd"`},
		{"GET", "/kv/?prefix&limit=2", "", nil, 200, `"base64":"/w=="`},
		{"GET", "/kv/?prefix&limit=2", "", nil, 200, `"more":true`},
		{"GET", "/kv/?prefix&after=binary&names", "", nil, 200, `{"keys":[{"key":"color","revision":`},
		{"GET", "/kv/t?prefix", "", nil, 200, `{"keys":[{"key":"taste","value":"sweet"`},
		{"GET", "/kv/?prefix&limit=x", "", nil, 400, "limit=x"},
		{"GET", "/kv/", "", nil, 400, "missing key"},
		{"POST", "/kv/a", "", nil, 405, "GET, PUT, DELETE"},
		{"PUT", "/kv/large", strings.Repeat("x", 1<<20+1), nil, 413, "at most 1048576 bytes"},
		{"PUT", "/kv/large", strings.Repeat("x", 1<<20), nil, 200, ""},
		{"PUT", "/kv/" + strings.Repeat("x", 1025), "", nil, 400, "too long"},
		{"DELETE", "/kv/color", "", []string{"If-Match", tag}, 412, "is at revision"},
		{"DELETE", "/kv/color", "", nil, 200, `{"deleted":1}`},
		{"DELETE", "/kv/color", "", nil, 200, `{"deleted":0}`},
		{"DELETE", "/kv/?prefix", "", nil, 200, `{"deleted":4}`},
		{"GET", "/kv/?prefix", "", nil, 200, `{"keys":[],`},
		{"GET", "/nothing", "", nil, 404, "unknown path /nothing"},
		{"GET", "/", "", nil, 200, `"app":"p","instance":1,"server":"s1"`},
	} {
		code, text, _ := s.request(tc.method, tc.path, tc.body, tc.headers...)
		if code != tc.code || !strings.Contains(text, tc.want) {
			t.Errorf("%s %.60s: %d %.200s; want %d %s", tc.method, tc.path, code, text, tc.code, tc.want)
		}
	}
}

// follower reads a stream of newline-delimited JSON.
type follower struct {
	t     *testing.T
	res   *http.Response
	lines *bufio.Scanner
	stop  context.CancelFunc
}

func (s *socket) follow(t *testing.T, method, path string) *follower {
	t.Helper()
	return s.followBody(t, method, path, "")
}

func (s *socket) followBody(t *testing.T, method, path, body string) *follower {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	res := s.open(ctx, method, path, body)
	f := &follower{t: t, res: res, lines: bufio.NewScanner(res.Body), stop: func() { cancel(); _ = res.Body.Close() }}
	t.Cleanup(f.stop)
	return f
}

// next decodes the next line. It returns nil at the end of the stream.
func (f *follower) next() map[string]any {
	f.t.Helper()
	if !f.lines.Scan() {
		return nil
	}
	var v map[string]any
	if err := json.Unmarshal(f.lines.Bytes(), &v); err != nil && f.lines.Text() != "null" {
		f.t.Fatalf("%s: %v", f.lines.Text(), err)
	}
	return v
}

func TestWatchKeys(t *testing.T) {
	s := serve(t, catalogtest.Start(t), "p", 1)
	s.request("PUT", "/kv/a/1", "x")
	f := s.follow(t, "GET", "/kv/a/?prefix&watch")
	first := f.next()
	if first["key"] != "a/1" || first["value"] != "x" {
		t.Error(first)
	}
	s.request("PUT", "/kv/b", "x")
	s.request("DELETE", "/kv/a/1", "")
	s.request("PUT", "/kv/a/2", "y")
	if e := f.next(); e["key"] != "a/1" || e["deleted"] != true {
		t.Error(e)
	}
	if e := f.next(); e["key"] != "a/2" || e["value"] != "y" {
		t.Error(e)
	}
}

// TestLock checks that a lock has one holder at a time, that it is held while the connection is
// open, and that each holder gets a higher fencing token.
func TestLock(t *testing.T) {
	etcd := catalogtest.Start(t)
	a, b := serve(t, etcd, "p", 1), serve(t, etcd, "p", 2)
	if code, text, _ := a.request("GET", "/lock/x", ""); code != 404 {
		t.Error(code, text)
	}
	first := a.follow(t, "POST", "/lock/x")
	had := first.next()
	if had["instance"] != 1.0 {
		t.Fatal(had)
	}
	if code, text, _ := b.request("POST", "/lock/x?wait=0s", ""); code != 409 || !strings.Contains(text, "held by instance 1 on server s1") {
		t.Error(code, text)
	}
	if _, text, _ := b.request("GET", "/lock/x", ""); !strings.Contains(text, `"instance":1`) {
		t.Error(text)
	}
	got := make(chan *follower)
	go func() { got <- b.follow(t, "POST", "/lock/x") }()
	select {
	case <-got:
		t.Fatal("two instances hold the lock")
	case <-time.After(200 * time.Millisecond):
	}
	first.stop()
	second := <-got
	if has := second.next(); has["instance"] != 2.0 || has["number"].(float64) <= had["number"].(float64) {
		t.Errorf("got %v after %v, want instance 2 with a higher number", has, had)
	}
	go func() { got <- a.follow(t, "POST", "/lock/x") }()
	b.end() // the instance exits
	if third := (<-got).next(); third["instance"] != 1.0 {
		t.Error(third)
	}
	if second.next() != nil {
		t.Error("an exited instance still holds its lock")
	}
}

func TestLeaderAndMembers(t *testing.T) {
	etcd := catalogtest.Start(t)
	a, b := serve(t, etcd, "p", 1), serve(t, etcd, "p", 2)
	other := serve(t, etcd, "p2", 3)
	other.follow(t, "POST", "/leader")
	leader, members := a.follow(t, "GET", "/leader?follow"), a.follow(t, "GET", "/members?follow")
	if none := leader.next(); none != nil {
		t.Error(none)
	}
	count := func(m map[string]any) int { return len(m["members"].([]any)) }
	if now := members.next(); count(now) != 1 {
		t.Error(now)
	}
	b.follow(t, "POST", "/leader")
	if now := leader.next(); now["instance"] != 2.0 {
		t.Error(now)
	}
	if now := members.next(); count(now) != 2 {
		t.Error(now)
	}
	b.end()
	if now := leader.next(); now != nil {
		t.Error(now)
	}
	if now := members.next(); count(now) != 1 {
		t.Error(now)
	}
}
