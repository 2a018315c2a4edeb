package bus

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"strconv"
	"strings"
)

// This file checks what a container sends to its broker.
//
// The nats-server accepts a carriage return inside a subject, and copies it to the link of a bus. Depending on where its buffer
// ends, the bus then misreads the size of the message and takes the payload for operations that its gate has not checked.
// The nats-server therefore receives only lines that have one possible reading.

var errInvalidOperation = errors.New("invalid NATS operation")

// copyClient copies the operations that follow a client's CONNECT to the nats-server, until either connection fails.
func copyClient(nats io.Writer, input *bufio.Reader) error {
	output := bufio.NewWriterSize(nats, relayBuffer)
	input = bufio.NewReaderSize(flushingReader{input, output}, relayBuffer)
	var err error
	for err == nil {
		err = copyOperation(output, input)
	}
	if !errors.Is(err, errInvalidOperation) {
		return err
	}
	// The nats-server answers this line with an error, after its earlier output, and closes the connection.
	_, _ = output.WriteString("?\r\n")
	_, _ = io.Copy(io.Discard, input)
	return err
}

// flushingReader flushes its output before it waits for more input.
type flushingReader struct {
	input  io.Reader
	output *bufio.Writer
}

func (r flushingReader) Read(p []byte) (int, error) {
	if err := r.output.Flush(); err != nil {
		return 0, err
	}
	return r.input.Read(p)
}

// copyOperation copies one line, and the payload that it announces.
func copyOperation(output *bufio.Writer, input *bufio.Reader) error {
	line, err := input.ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		return errInvalidOperation
	}
	if err != nil {
		return err
	}
	line = bytes.TrimSuffix(line[:len(line)-1], []byte("\r")) // Clients such as netcat send no carriage return.
	remaining, err := payloadSize(line)
	if err != nil {
		return err
	}
	_, _ = output.Write(line) // The next flush reports any error.
	_, _ = output.WriteString("\r\n")
	for remaining > 0 { // Unlike io.CopyN, this allocates nothing.
		if _, err := input.Peek(1); err != nil {
			return err
		}
		part, _ := input.Peek(min(remaining, input.Buffered()))
		_, _ = output.Write(part)
		_, _ = input.Discard(len(part))
		remaining -= len(part)
	}
	return nil
}

// payloadSize checks a client's line, which has no line ending. It returns the number of bytes that follow the line, including the
// payload's own line ending.
func payloadSize(line []byte) (int, error) {
	const separators = " \t"
	if bytes.ContainsFunc(line, func(r rune) bool { return r != ' ' && r != '\t' && isUnsafe(r) }) {
		return 0, errInvalidOperation
	}
	line = bytes.TrimRight(line, separators)
	verb, last := line, line[bytes.LastIndexAny(line, separators)+1:]
	if end := bytes.IndexAny(line, separators); end >= 0 {
		verb = line[:end]
	}
	switch strings.ToUpper(string(verb)) {
	case "SUB", "UNSUB", "PING", "PONG":
		return 0, nil
	case "PUB", "HPUB":
		if size, err := strconv.ParseUint(string(last), 10, 30); err == nil {
			return int(size) + len("\r\n"), nil
		}
	}
	return 0, errInvalidOperation
}
