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

// This file: what a container's program prints. Its keeper writes it to files, so that
// nothing is missing when daemons come and go.

// Stream is where a program has printed a line.
type Stream string

// The streams. What the keeper has to say is in the log, too.
const (
	Stdout Stream = "out"
	Stderr Stream = "err"
	Shim   Stream = "shim"
)

// Line is one that was printed.
type Line struct {
	Time   time.Time
	Stream Stream
	Text   string
}

// maxText is where a line that does not end is cut, in bytes.
const maxText = 16 << 10

// output writes what a program prints to its log. A slow disk makes the program wait; a full
// one costs lines, which the log says as soon as it can.
type output struct {
	reading sync.WaitGroup

	mu    sync.Mutex
	files logfile.Files
	lost  int
}

func newOutput(dir string) *output {
	return &output{files: logfile.Files{Dir: dir, Max: logfile.MaxBytes}}
}

// pipes are what the program prints to. The caller closes them once the program has them.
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
		return nil, fmt.Errorf("making the program's output: %w", err)
	}
	o.reading.Go(func() {
		defer r.Close()
		o.read(r, s)
	})
	return w, nil
}

// read takes the lines of a stream until it ends.
func (o *output) read(r io.Reader, s Stream) {
	in := bufio.NewReaderSize(r, maxText)
	for {
		text, err := in.ReadSlice('\n')
		if len(text) > 0 {
			o.write(s, strings.TrimRight(string(text), "\r\n"))
		}
		if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
			return
		}
	}
}

func (o *output) write(s Stream, text string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.lost > 0 {
		if o.put(Shim, fmt.Sprintf("%d lines are missing here: they could not be written", o.lost)) != nil {
			o.lost++
			return
		}
		o.lost = 0
	}
	if o.put(s, text) != nil {
		o.lost++
	}
}

// put writes a line as logfile reads it: by its time.
func (o *output) put(s Stream, text string) error {
	_, err := fmt.Fprintf(&o.files, "time=%s %s %s\n", time.Now().UTC().Format(time.RFC3339Nano), s, text)
	return err
}

// close waits for the end of what is printed.
func (o *output) close() {
	o.reading.Wait()
	_ = o.files.Close()
}

// ReadLog hands over what a container has printed, the oldest line first, also what one of
// this ID printed before it, and when none runs. A context that ends while it follows is no
// error.
func (e *Engine) ReadLog(ctx context.Context, id string, q logfile.Query, send func(Line) error) error {
	return logfile.Read(ctx, filepath.Join(e.opts.Dir(id), logDir), q, func(text string) error { return send(parseLine(text)) })
}

// parseLine reads what put has written; what was cut in a crash is all text.
func parseLine(text string) Line {
	parts := strings.SplitN(text, " ", 3)
	if word, ok := strings.CutPrefix(parts[0], "time="); ok && len(parts) == 3 {
		if at, err := time.Parse(time.RFC3339Nano, word); err == nil {
			return Line{at, Stream(parts[1]), parts[2]}
		}
	}
	return Line{Stream: Shim, Text: text}
}
