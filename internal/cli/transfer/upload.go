package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

// This file is what all imports share: sending data while the server says how
// far it is.

// ImportChunk is how much data one message carries.
const ImportChunk = 256 << 10

// ImportStream is the stream of an import.
type ImportStream[Req, Res any] = *connect.BidiStreamForClient[Req, Res]

// Upload sends what send gives to a stream, and returns the first answer that
// is the result. When both ends fail, the reason on this side is told: the
// server can only say that it was left.
//
// A sender that waits for data, such as from standard input, is not waited for
// when the import fails: nothing ends such a wait before the process.
func Upload[Req, Res any](
	ctx context.Context, what string, open func(context.Context) ImportStream[Req, Res],
	send func(ImportStream[Req, Res]) error, isResult func(*Res) bool,
) (*Res, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream := open(ctx)
	sent := make(chan error, 1)
	go func() {
		err := send(stream)
		switch {
		case errors.Is(err, io.EOF):
			err = nil // the server ended the stream: receiving tells why
		case err == nil:
			err = stream.CloseRequest()
		}
		sent <- err
		if err != nil {
			cancel() // else the server would wait for more
		}
	}()
	res, err := receiveResult(what, stream, isResult)
	if err == nil {
		return res, errors.Join(<-sent, stream.CloseResponse())
	}
	select {
	case sendErr := <-sent:
		if refused := new(connect.Error); sendErr != nil && !errors.As(sendErr, &refused) {
			return nil, fmt.Errorf("%s: %w", what, sendErr)
		}
	default:
	}
	return nil, err
}

func receiveResult[Req, Res any](what string, stream ImportStream[Req, Res], isResult func(*Res) bool) (*Res, error) {
	for {
		res, err := stream.Receive()
		if errors.Is(err, io.EOF) {
			return nil, fmt.Errorf("%s: the server ended without a result: see its log, then try again", what)
		}
		if err != nil || isResult(res) {
			return res, err
		}
	}
}

// source is what an import reads.
type source struct {
	io.ReadCloser
	// Name says what it is, for the record.
	Name string
	// Size in bytes; 0 if that is not known.
	Size uint64
}

// OpenSource opens a file of this host; "-" is standard input.
func OpenSource(sess *session.Session, path string) (*source, error) {
	switch {
	case path == "-" && output.IsTerminal(sess.In):
		return nil, errors.New("standard input is a terminal: name a file, or lead one in with <")
	case path == "-":
		return &source{ReadCloser: io.NopCloser(sess.In), Name: "standard input"}, nil
	case strings.Contains(path, "://"):
		return nil, fmt.Errorf("%s: only `argon image import` takes URLs: download it first", fetch.Redact(path))
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	info, err := file.Stat()
	if err == nil && info.IsDir() {
		err = fmt.Errorf("%s is a directory: name a file", path)
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	s := &source{ReadCloser: file, Name: filepath.Base(path)}
	if info.Mode().IsRegular() {
		s.Size = uint64(info.Size())
	}
	return s, nil
}

// OpenSources opens several files, and none of them if it can't open all: what is
// wrong with the last one shows before the first one is sent.
func OpenSources(sess *session.Session, paths []string) ([]*source, error) {
	var list []*source
	for _, path := range paths {
		s, err := OpenSource(sess, path)
		if err != nil {
			CloseSources(list)
			return nil, err
		}
		list = append(list, s)
	}
	return list, nil
}

func CloseSources(list []*source) {
	for _, s := range list {
		_ = s.Close() // it was only read
	}
}

// SendData sends all that a reader has, in pieces.
func SendData(data io.Reader, send func(piece []byte) error) error {
	buf := make([]byte, ImportChunk)
	for {
		n, readErr := io.ReadFull(data, buf)
		if n > 0 {
			if err := send(buf[:n]); err != nil {
				return err
			}
		}
		switch {
		case errors.Is(readErr, io.EOF), errors.Is(readErr, io.ErrUnexpectedEOF):
			return nil
		case readErr != nil:
			return fmt.Errorf("reading what is to be sent: %w", readErr)
		}
	}
}
