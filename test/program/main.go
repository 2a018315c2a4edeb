// Command program is the app that tests run. It reports its identity and prints a heartbeat for as
// long as it runs.
//
// It is the smallest app that shows whether two instances ran at the same time and what happened to
// their data. It must not do anything that a real app would not do.
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// beat is the heartbeat interval.
const beat = 20 * time.Millisecond

func main() {
	if len(os.Args) > 1 && os.Args[1] == "fail" {
		fmt.Fprintln(os.Stderr, "failing as requested")
		os.Exit(3)
	}
	if len(os.Args) > 3 && os.Args[1] == "ask" {
		if err := callServices(os.Args[2], os.Args[3], strings.Join(os.Args[4:], " ")); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	if len(os.Args) > 2 && os.Args[1] == "add" { // increments the number in a file
		if _, err := add(os.Args[2]); err != nil {
			panic(err)
		}
		return
	}
	if len(os.Args) > 3 && os.Args[1] == "write" { // writes a file without fsync
		if err := os.WriteFile(os.Args[2], []byte(os.Args[3]), 0o644); err != nil {
			panic(err)
		}
		return
	}
	if len(os.Args) > 2 && os.Args[1] == "absent" { // fails if a file exists
		if _, err := os.Stat(os.Args[2]); err == nil {
			fmt.Println(os.Args[2], "exists")
			os.Exit(1)
		}
		return
	}
	host, err := os.Hostname()
	if err != nil {
		panic(err)
	}
	run := rand.Text()
	if len(os.Args) > 1 && os.Args[1] == "count" {
		go count(run)
	}
	if os.Getenv("SLOW_STOP") != "" {
		stopSlowly()
	}
	go func() {
		for n := 0; ; n++ {
			fmt.Println("beat", run, n)
			time.Sleep(beat)
		}
	}()
	http.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, host, strings.Join(os.Args[1:], " "))
	})
	http.HandleFunc("/count", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(*counted.Load()) })
	http.HandleFunc("/env", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, strings.Join(os.Environ(), "\n"))
	})
	http.HandleFunc("/who", func(w http.ResponseWriter, _ *http.Request) {
		dir, _ := os.Getwd()
		fmt.Fprintln(w, os.Getuid(), os.Getgid(), dir)
	})
	http.HandleFunc("/file/", func(w http.ResponseWriter, r *http.Request) {
		text, err := os.ReadFile(strings.TrimPrefix(r.URL.Path, "/file"))
		fmt.Fprintln(w, run, string(text), err)
	})
	var adding sync.Mutex
	http.HandleFunc("/add", func(w http.ResponseWriter, _ *http.Request) {
		adding.Lock()
		defer adding.Unlock()
		n, err := add("/data/number")
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		fmt.Fprintln(w, n)
	})
	fmt.Fprintln(os.Stderr, http.ListenAndServe(":80", nil))
	os.Exit(1)
}

// stopSlowly makes the app exit only after it has received both SIGTERM and SIGUSR1, so that a test
// decides how long a graceful stop takes.
func stopSlowly() {
	term, release := make(chan os.Signal, 1), make(chan os.Signal, 1)
	signal.Notify(term, syscall.SIGTERM)
	signal.Notify(release, syscall.SIGUSR1)
	go func() {
		<-term
		<-release
		os.Exit(0)
	}()
}

// callServices sends a request to the cluster services socket and prints the response.
func callServices(method, path, body string) error {
	client := http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", "/run/argon/cluster.sock")
	}}}
	req, err := http.NewRequest(method, "http://argon"+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	res, err := client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if _, err := io.Copy(os.Stdout, res.Body); err != nil {
		return err
	}
	if res.StatusCode > 299 {
		return errors.New(res.Status)
	}
	return nil
}

// The counted variable holds the latest report that the count function has published. The report
// has the same format as those of the test guest that increments a counter
// (internal/cli/devcluster/counter).
var counted atomic.Pointer[[]byte]

// count keeps incrementing the number in its volume, and publishes each value once it is durable.
func count(run string) {
	counted.Store(new([]byte))
	old, _ := os.ReadFile("/data/number") // a missing file counts as 0
	found := cmp.Or(string(old), "0")
	for ; ; time.Sleep(beat) {
		n, err := add("/data/number")
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		report := fmt.Appendf(nil, "count %d\nfound %s\nboot %s\ntime %d\n", n, found, run, time.Now().Unix())
		counted.Store(&report)
	}
}

// add increments the number in a file and returns it once it is durable.
func add(path string) (int, error) {
	old, err := os.ReadFile(path)
	if err != nil && !os.IsNotExist(err) {
		return 0, err
	}
	n, _ := strconv.Atoi(string(old)) // a missing file counts as 0
	n++
	f, err := os.Create(path + ".new")
	if err != nil {
		return 0, err
	}
	defer f.Close()
	if _, err := f.WriteString(strconv.Itoa(n)); err != nil {
		return 0, err
	}
	if err := f.Sync(); err != nil {
		return 0, err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return 0, err
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return 0, err
	}
	defer dir.Close()
	return n, dir.Sync()
}
