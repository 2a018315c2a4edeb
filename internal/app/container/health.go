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

// This file: the keeper asks its container how it is. It does so from inside, so that nobody
// else has to reach it.

// Health is a question that is asked again and again: one of a page, a port and a program.
type Health struct {
	// HTTP is a path that is to be answered with 200 to 399, at Port.
	HTTP string `json:"http,omitempty"`
	// Port is to take connections.
	Port uint16 `json:"port,omitempty"`
	// Args is a program in the container that is to return 0.
	Args []string `json:"args,omitempty"`
	// Every is how often it is asked; 0: every 5 s. An answer may take as long.
	Every time.Duration `json:"every,omitempty"`
}

const (
	healthEvery = 5 * time.Second
	// firstLook is how soon a container is asked again that was not well yet, for startTime. Then
	// it is asked as seldom as others, and its log says what is wrong.
	firstLook = 200 * time.Millisecond
	startTime = 10 * time.Second
	// badAnswers are how many in a row make a container unwell that was well.
	badAnswers = 2
)

// examine asks until the container has ended.
func (k *keeper) examine(h Health) {
	if h.Every == 0 {
		h.Every = healthEvery
	}
	for k.state() == Created {
		if k.pause(firstLook) {
			return
		}
	}
	starts := time.Now().Add(startTime)
	for bad, was, told := 0, false, false; ; {
		ctx, cancel := context.WithTimeout(context.Background(), h.Every)
		err := k.ask(ctx, h)
		cancel()
		if bad++; err == nil {
			bad, was = 0, true
		}
		k.setWell(err == nil || was && bad < badAnswers, err)
		pause := h.Every
		switch late := time.Now().After(starts); {
		case !was && !late:
			pause = min(pause, firstLook)
		case !was && !told:
			told = true
			k.out.write(Shim, fmt.Sprintf("it is not well yet: %v", err))
		}
		if k.pause(pause) {
			return
		}
	}
}

// pause waits, and reports whether the container has ended meanwhile.
func (k *keeper) pause(d time.Duration) (ended bool) {
	select {
	case <-k.ended:
		return true
	case <-time.After(d):
		return false
	}
}

// setWell notes what came of it, and writes to the log when that is something else.
func (k *keeper) setWell(well bool, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	is := Running
	if !well {
		is = Unhealthy
	}
	if k.status != is && k.status != Created {
		k.status = is
		if err != nil {
			k.out.write(Shim, fmt.Sprintf("it is not well: %v", err))
		}
	}
}

// ask returns why a container is not well.
func (k *keeper) ask(ctx context.Context, h Health) error {
	at := net.JoinHostPort("127.0.0.1", strconv.Itoa(int(h.Port)))
	switch {
	case h.HTTP != "":
		return askPage(ctx, at, h.HTTP)
	case h.Port != 0:
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", at)
		if err == nil {
			_ = conn.Close()
		}
		return err
	}
	return k.askApp(ctx, h.Args)
}

// askPage gets a page, and an error if the answer isn't 200 to 399. It reads the first line only
// (RFC 9112, section 4): Go's client for HTTP would take more memory than all else that a keeper does.
func askPage(ctx context.Context, at, path string) error {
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
		return fmt.Errorf("it does not answer: %w", err)
	case !strings.HasPrefix(version, "HTTP/1."):
		return errors.New("its answer is not HTTP")
	case len(code) != 3 || code[0] != '2' && code[0] != '3':
		return fmt.Errorf("it answers %s", status)
	}
	return nil
}

// maxStatusLine bounds the first line of an answer, in bytes.
const maxStatusLine = 1 << 10

func (k *keeper) askApp(ctx context.Context, args []string) error {
	fd, err := unix.MemfdCreate("answer", unix.MFD_CLOEXEC) // nobody reads it
	if err != nil {
		return err
	}
	said := os.NewFile(uintptr(fd), "answer")
	defer said.Close()
	one, _, err := k.beginBeside(runc.App{Args: args}, []*os.File{said, said, said})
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
		return errors.New("its answer takes too long")
	case !state.Success():
		return fmt.Errorf("%s: %v", args[0], state)
	}
	return nil
}
