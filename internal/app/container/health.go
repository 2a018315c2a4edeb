package container

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/runc"
)

// This file implements health checks. The shim probes from inside the container's namespaces, so
// the container need not be reachable from outside.

// Health configures a periodic health check: an HTTP request, a TCP connection or a command.
type Health struct {
	// HTTP is a path on Port that must return a status from 200 to 399.
	HTTP string `json:"http,omitempty"`
	// Port is a TCP port that must accept connections.
	Port uint16 `json:"port,omitempty"`
	// Args is a command in the container that must exit with status 0.
	Args []string `json:"args,omitempty"`
	// Every is both the interval and the timeout of a probe. Zero means 5 seconds.
	Every time.Duration `json:"every,omitempty"`
}

const (
	defaultHealthInterval = 5 * time.Second
	// startupProbeInterval is the probe interval for a container that has not been healthy yet.
	// After startupPeriod, the normal interval applies and the failure is written to the
	// container's log.
	startupProbeInterval = 200 * time.Millisecond
	startupPeriod        = 10 * time.Second
	// failureThreshold is the number of consecutive failed probes that make a healthy container
	// unhealthy.
	failureThreshold = 2
)

// monitorHealth probes the container until it exits.
func (k *shimState) monitorHealth(h Health) {
	if h.Every == 0 {
		h.Every = defaultHealthInterval
	}
	for k.state() == Created {
		if k.sleep(startupProbeInterval) {
			return
		}
	}
	starts := time.Now().Add(startupPeriod)
	for bad, was, logged := 0, false, false; ; {
		ctx, cancel := context.WithTimeout(context.Background(), h.Every)
		err := k.probe(ctx, h)
		cancel()
		if bad++; err == nil {
			bad, was = 0, true
		}
		k.setHealthy(err == nil || was && bad < failureThreshold, err)
		pause := h.Every
		switch late := time.Now().After(starts); {
		case !was && !late:
			pause = min(pause, startupProbeInterval)
		case !was && !logged:
			logged = true
			k.out.write(Shim, fmt.Sprintf("not healthy yet: %v", err))
		}
		if k.sleep(pause) {
			return
		}
	}
}

// sleep waits for d and reports whether the container exited in the meantime.
func (k *shimState) sleep(d time.Duration) (ended bool) {
	select {
	case <-k.exited:
		return true
	case <-time.After(d):
		return false
	}
}

// setHealthy records a probe result, and logs the error when the container becomes unhealthy.
func (k *shimState) setHealthy(healthy bool, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	is := Running
	if !healthy {
		is = Unhealthy
	}
	if k.status != is && k.status != Created {
		k.status = is
		if err != nil {
			k.out.write(Shim, fmt.Sprintf("health check failed: %v", err))
		}
	}
}

// probe runs one health check and returns an error if it fails.
func (k *shimState) probe(ctx context.Context, h Health) error {
	at := net.JoinHostPort("127.0.0.1", strconv.Itoa(int(h.Port)))
	switch {
	case h.HTTP != "":
		return probeHTTP(ctx, at, h.HTTP)
	case h.Port != 0:
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", at)
		if err == nil {
			_ = conn.Close()
		}
		return err
	}
	return k.probeCommand(ctx, h.Args)
}

// probeHTTP requests path and returns an error unless the status is from 200 to 399. It reads only
// the status line (RFC 9112, section 4), because net/http's client would use more memory than the
// rest of the shim.
func probeHTTP(ctx context.Context, at, path string) error {
	page, err := url.ParseRequestURI(path)
	if err != nil {
		return err
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", at)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if _, err := fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: %s\r\nUser-Agent: argon\r\nConnection: close\r\n\r\n", page.RequestURI(), at); err != nil {
		return err
	}
	line, err := bufio.NewReaderSize(io.LimitReader(conn, maxStatusLine), maxStatusLine).ReadString('\n')
	version, status, _ := strings.Cut(strings.TrimSpace(line), " ")
	switch code, _, _ := strings.Cut(status, " "); {
	case err != nil:
		return fmt.Errorf("no HTTP response: %w", err)
	case !strings.HasPrefix(version, "HTTP/1."):
		return errors.New("malformed HTTP response")
	case len(code) != 3 || code[0] != '2' && code[0] != '3':
		return fmt.Errorf("HTTP status %s", status)
	}
	return nil
}

// maxStatusLine is the maximum length of an HTTP status line, in bytes.
const maxStatusLine = 1 << 10

func (k *shimState) probeCommand(ctx context.Context, args []string) error {
	fd, err := unix.MemfdCreate("answer", unix.MFD_CLOEXEC) // the output is never read
	if err != nil {
		return err
	}
	probeOutput := os.NewFile(uintptr(fd), "answer")
	defer probeOutput.Close()
	one, _, err := k.startExec(runc.Command{Args: args}, []*os.File{probeOutput, probeOutput, probeOutput})
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { _ = one.Kill() })
	defer stop()
	state, err := one.Wait()
	switch {
	case err != nil:
		return err
	case ctx.Err() != nil:
		return errors.New("health check command timed out")
	case !state.Success():
		return fmt.Errorf("%s: %v", args[0], state)
	}
	return nil
}
