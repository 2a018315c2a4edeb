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

// This file contains the code that all imports share. It uploads data while receiving progress from
// the server.

// ImportChunk is the number of data bytes in one message.
const ImportChunk = 256 << 10

// ImportStream is the stream of an import.
type ImportStream[Req, Res any] = *connect.BidiStreamForClientSimple[Req, Res]

// Upload opens a stream, calls the "send" function to write to it, and returns the first response
// for which isResult is true. If both "send" and the server fail, Upload returns the error from
// "send", because the server can report only that the client disconnected.
//
// If the import fails, "send" may still be blocked reading its input, such as standard input.
// Upload does not wait for it, because that read cannot be interrupted until the process exits.
func Upload[Req, Res any](
	ctx context.Context, what string, open func(context.Context) (ImportStream[Req, Res], error),
	send func(ImportStream[Req, Res]) error, isResult func(*Res) bool,
) (*Res, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := open(ctx)
	if err != nil {
		return nil, err
	}
	sent := make(chan error, 1)
	go func() {
		err := send(stream)
		switch {
		case errors.Is(err, io.EOF):
			err = nil // The server closed the stream, and Receive returns the reason.
		case err == nil:
			err = stream.CloseRequest()
		}
		sent <- err
		if err != nil {
			cancel() // Otherwise the server would wait for more data.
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
			return nil, fmt.Errorf("%s: the server closed the stream without a result: check its log, then try again", what)
		}
		if err != nil || isResult(res) {
			return res, err
		}
	}
}

// source is the input of an import.
type source struct {
	io.ReadCloser
	// Name describes where the data came from. It is stored in the record of the imported object.
	Name string
	// Size is the size in bytes, or 0 if it is unknown.
	Size uint64
}

// OpenSource opens a local file. The path "-" means standard input.
func OpenSource(sess *session.Session, path string) (*source, error) {
	switch {
	case path == "-" && output.IsTerminal(sess.In):
		return nil, errors.New("standard input is a terminal: specify a file, or redirect one with <")
	case path == "-":
		return &source{ReadCloser: io.NopCloser(sess.In), Name: "standard input"}, nil
	case strings.Contains(path, "://"):
		return nil, fmt.Errorf("%s: only `argon image import` accepts URLs: download the file first", fetch.Redact(path))
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	info, err := file.Stat()
	if err == nil && info.IsDir() {
		err = fmt.Errorf("%s is a directory: specify a file", path)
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

// SendData reads all of the data and passes it in chunks to the "send" function.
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
			return fmt.Errorf("read input: %w", readErr)
		}
	}
}
