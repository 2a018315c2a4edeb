package container

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/logfile"
)

// This file handles container logs. The shim writes them to files, so no output is lost while the
// daemon restarts.

// Stream identifies the source of a log line.
type Stream string

// The log streams. The log also contains the shim's own messages.
const (
	Stdout Stream = "out"
	Stderr Stream = "err"
	Shim   Stream = "shim"
)

// Line is one line of a container's log.
type Line struct {
	Time   time.Time
	Stream Stream
	Text   string
}

const (
	// maxLineBytes is the length at which a long line is split into several records of the log.
	maxLineBytes = 16 << 10
	// continued follows the stream's name in a record that does not end its line.
	continued = "+"
	// maxJoinedBytes is the length up to which ReadLog reassembles a line.
	maxJoinedBytes = 1 << 20
)

// output writes a container's output to its log. If the disk is slow, the container blocks. If the
// disk is full, lines are dropped, and the loss is recorded in the log as soon as possible.
type output struct {
	reading sync.WaitGroup

	mu    sync.Mutex
	files logfile.Files
	lost  int
}

func newOutput(dir string) *output {
	return &output{files: logfile.Files{Dir: dir, Max: logfile.MaxBytes}}
}

// pipes returns the write ends of the main process's stdout and stderr. The caller closes them
// after passing them on.
func (o *output) pipes() (stdout, stderr *os.File, err error) {
	if stdout, err = o.pipe(Stdout); err != nil {
		return nil, nil, err
	}
	if stderr, err = o.pipe(Stderr); err != nil {
		return nil, nil, errors.Join(err, stdout.Close())
	}
	return stdout, stderr, nil
}

func (o *output) pipe(s Stream) (*os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("create output pipe: %w", err)
	}
	o.reading.Go(func() {
		defer r.Close()
		o.read(r, s)
	})
	return w, nil
}

// read logs the lines of a stream until it ends.
func (o *output) read(r io.Reader, s Stream) {
	in := bufio.NewReaderSize(r, maxLineBytes)
	for partial := false; ; {
		text, err := in.ReadSlice('\n')
		if errors.Is(err, bufio.ErrBufferFull) {
			partial = true
			o.write(s+continued, string(text))
			continue
		}
		if len(text) > 0 || partial {
			o.write(s, strings.TrimSuffix(string(text), "\n"))
		}
		if partial = false; err != nil {
			return
		}
	}
}

func (o *output) write(s Stream, text string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.lost > 0 {
		if o.put(Shim, fmt.Sprintf("%d lines dropped: the log could not be written", o.lost)) != nil {
			o.lost++
			return
		}
		o.lost = 0
	}
	if o.put(s, text) != nil {
		o.lost++
	}
}

// put writes a line with the timestamp prefix that logfile expects.
func (o *output) put(s Stream, text string) error {
	_, err := fmt.Fprintf(&o.files, "time=%s %s %s\n", time.Now().UTC().Format(time.RFC3339Nano), s, text)
	return err
}

// close waits for the streams to end and closes the log.
func (o *output) close() {
	o.reading.Wait()
	_ = o.files.Close()
}

// ReadLog passes a container's log to send, oldest line first. The log includes earlier containers
// with the same ID, and can be read when none is running. Cancellation while following the log is
// not an error.
func (e *Engine) ReadLog(ctx context.Context, id string, q logfile.Query, send func(Line) error) error {
	j := lineJoiner{send: send, pending: map[Stream]Line{}}
	err := logfile.Read(ctx, filepath.Join(e.opts.Dir(id), logDir), q, func(text string) error { return j.add(parseLine(text)) })
	if err != nil || q.Follow {
		return err
	}
	return errors.Join(j.flush(Stdout), j.flush(Stderr))
}

// lineJoiner reassembles the lines that were split into several records.
type lineJoiner struct {
	send    func(Line) error
	pending map[Stream]Line
}

func (j lineJoiner) add(l Line) error {
	stream, partial := strings.CutSuffix(string(l.Stream), continued)
	l.Stream = Stream(stream)
	l.Text = j.pending[l.Stream].Text + l.Text
	if j.pending[l.Stream] = l; partial && len(l.Text) < maxJoinedBytes {
		return nil
	}
	return j.flush(l.Stream)
}

func (j lineJoiner) flush(s Stream) error {
	l, ok := j.pending[s]
	if !ok {
		return nil
	}
	delete(j.pending, s)
	return j.send(l)
}

// parseLine parses a line written by put. A line that was truncated by a crash is returned as plain
// text.
func parseLine(text string) Line {
	parts := strings.SplitN(text, " ", 3)
	if word, ok := strings.CutPrefix(parts[0], "time="); ok && len(parts) == 3 {
		if at, err := time.Parse(time.RFC3339Nano, word); err == nil {
			return Line{at, Stream(parts[1]), parts[2]}
		}
	}
	return Line{Stream: Shim, Text: text}
}
