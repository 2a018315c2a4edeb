package container

import (
	"bufio"
	"cmp"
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
	// Every is the time between probes. Zero means 5 seconds.
	Every time.Duration `json:"every,omitempty"`
	// Timeout limits one probe. Zero means 5 seconds or Every, whichever is longer.
	Timeout time.Duration `json:"timeout,omitempty"`
	// Retries is the number of consecutive failures after which the check has failed. Zero means 3.
	Retries uint32 `json:"retries,omitempty"`
	// StartPeriod is how long failures are ignored, unless a probe has succeeded. Zero means 10 seconds.
	StartPeriod time.Duration `json:"start_period,omitempty"`
	// StartInterval replaces Every during the start period. If it is zero, the interval grows from
	// 200 ms to 5 seconds.
	StartInterval time.Duration `json:"start_interval,omitempty"`
	// Liveness stops a container that has been healthy when the check fails. The container is killed
	// if it has not exited after StopTimeout.
	Liveness    bool          `json:"liveness,omitempty"`
	StopTimeout time.Duration `json:"stop_timeout,omitempty"`
}

const (
	defaultHealthInterval = 5 * time.Second
	defaultHealthRetries  = 3
	defaultStartPeriod    = 10 * time.Second
	// minProbeInterval limits the load that an image's HEALTHCHECK can cause.
	minProbeInterval = 200 * time.Millisecond
	// maxProbeOutput is the number of bytes of a failed command's output that are logged.
	maxProbeOutput = 512
)

// healthTracker derives a container's health from the results of its probes. Its methods take the
// time since the container's start.
type healthTracker struct {
	Health
	// passed is set once a probe has succeeded.
	passed   bool
	failures uint32
}

func newHealthTracker(h Health) *healthTracker {
	h.Every = cmp.Or(h.Every, defaultHealthInterval)
	h.Timeout = cmp.Or(h.Timeout, max(h.Every, defaultHealthInterval))
	h.Retries = cmp.Or(h.Retries, defaultHealthRetries)
	h.StartPeriod = cmp.Or(h.StartPeriod, defaultStartPeriod)
	return &healthTracker{Health: h}
}

func (t *healthTracker) starting(age time.Duration) bool { return !t.passed && age < t.StartPeriod }

// record counts a probe's result, and reports whether the check has failed with this probe.
func (t *healthTracker) record(ok bool, age time.Duration) (failed bool) {
	if ok {
		t.passed, t.failures = true, 0
	} else if !t.starting(age) {
		t.failures++
	}
	return t.failures == t.Retries
}

// pause returns the time until the next probe.
func (t *healthTracker) pause(age time.Duration) time.Duration {
	pause := t.Every
	if t.starting(age) {
		pause = cmp.Or(t.StartInterval, min(age/10, t.Every, defaultHealthInterval))
	}
	return max(pause, minProbeInterval)
}

// monitorHealth probes the container until it exits or is asked to stop. If monitorHealth itself
// stops the container, it returns the reason.
func (k *shimState) monitorHealth(h Health) (stopReason string) {
	for k.state() == Created {
		if k.sleep(minProbeInterval) {
			return ""
		}
	}
	for t, started := newHealthTracker(h), time.Now(); ; {
		output, err := k.probe(t.Health)
		if k.stopping.Load() || err != nil && k.sleep(containerExitDelay) {
			return "" // An exiting container is expected to fail its probes.
		}
		switch failed := t.record(err == nil, time.Since(started)); {
		case err == nil:
			k.setHealth(Running, "")
		case failed:
			reason := "health check failed: " + err.Error()
			k.setHealth(Unhealthy, reason)
			k.logProbe(reason, output)
			if t.passed && t.Liveness {
				if err := k.stop(t.StopTimeout); err != nil {
					fmt.Fprintln(k.log, "stop unhealthy container:", err)
				}
				return reason
			}
		}
		if k.sleep(t.pause(time.Since(started))) {
			return ""
		}
	}
}

// logProbe writes a failure to the container's log. The probe's output appears only there, because
// it may contain secrets and more users can read an instance's status than its log.
func (k *shimState) logProbe(reason, output string) {
	if output != "" {
		reason += fmt.Sprintf("; output: %q", output)
	}
	k.out.write(Shim, reason)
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

func (k *shimState) setHealth(s Status, failure string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.status, k.healthFailure = s, failure
}

// health returns the container's status, and the reason if its health check has failed.
func (k *shimState) health() (s Status, failure string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.status, k.healthFailure
}

// probe runs one probe. If a command fails, probe also returns the beginning of its output.
func (k *shimState) probe(h Health) (output string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), h.Timeout)
	defer cancel()
	switch at := net.JoinHostPort("127.0.0.1", strconv.Itoa(int(h.Port))); {
	case h.HTTP != "":
		err = probeHTTP(ctx, at, h.HTTP)
	case h.Port != 0:
		err = probeTCP(ctx, at)
	default:
		output, err = k.probeCommand(ctx, h.Args)
	}
	if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("timed out after %v", h.Timeout)
	}
	return output, err
}

func probeTCP(ctx context.Context, at string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", at)
	if err == nil {
		_ = conn.Close()
	}
	return err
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
	if _, err := fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: %s\r\nUser-Agent: argon\r\nConnection: close\r\n\r\n",
		page.RequestURI(), at); err != nil {
		return err
	}
	line, err := bufio.NewReaderSize(io.LimitReader(conn, maxStatusLine), maxStatusLine).ReadString('\n')
	version, status, _ := strings.Cut(strings.TrimSpace(line), " ")
	switch code, _, _ := strings.Cut(status, " "); {
	case err != nil:
		return fmt.Errorf("no HTTP response: %w", err)
	case !strings.HasPrefix(version, "HTTP/1.") || len(code) != 3 || strings.Trim(code, "0123456789") != "":
		return errors.New("malformed HTTP response")
	case code[0] != '2' && code[0] != '3':
		return fmt.Errorf("HTTP status %s", code)
	}
	return nil
}

// maxStatusLine is the maximum length of an HTTP status line, in bytes.
const maxStatusLine = 1 << 10

func (k *shimState) probeCommand(ctx context.Context, args []string) (output string, err error) {
	fd, err := unix.MemfdCreate("probe", unix.MFD_CLOEXEC)
	if err != nil {
		return "", err
	}
	file := os.NewFile(uintptr(fd), "probe")
	defer file.Close()
	stdio := [3]*os.File{file, file, file}
	process, _, err := k.startExec(runc.Command{Args: args}, stdio)
	if direct := withoutShell(args); err != nil && len(direct) > 0 { // The image may have no shell.
		process, _, err = k.startExec(runc.Command{Args: direct}, stdio)
	}
	if err != nil {
		return "", err
	}
	defer context.AfterFunc(ctx, func() { killCommand(process) })()
	state, err := process.Wait()
	if err != nil || state.Success() {
		return "", err
	}
	head := make([]byte, maxProbeOutput)
	n, _ := file.ReadAt(head, 0) // The output is usually shorter.
	return strings.TrimSpace(string(head[:n])), fmt.Errorf("command ended with %v", state)
}

// withoutShell returns the words of a "/bin/sh -c" command that uses no shell syntax, and nil for
// any other command.
func withoutShell(args []string) []string {
	if len(args) != 3 || args[0] != "/bin/sh" || args[1] != "-c" || strings.ContainsAny(args[2], "|&;<>()$`\\\"'*?[#~\n") {
		return nil
	}
	return strings.Fields(args[2])
}
