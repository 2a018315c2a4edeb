package bus

import (
	"bufio"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode"
)

// isUnsafe reports whether r must not occur in a subject or a name. The nats-server separates those at different characters in
// different places. It even panics if a subscription's subject consists of a Unicode space.
func isUnsafe(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }

// frame is one operation of the NATS leaf node protocol.
type frame struct {
	verb string
	// raw is the whole operation, as it was received.
	raw []byte
	// subject, reply, header and body are set for messages only.
	subject, reply string
	header, body   []byte
}

// readFrame reads one operation. A message has the form
// "LMSG|HMSG SUBJECT [REPLY | + REPLY QUEUE... | '|' QUEUE...] [HEADER_SIZE] SIZE".
func readFrame(r *bufio.Reader) (frame, error) {
	line, err := r.ReadString('\n')
	if err != nil {
		return frame{}, err
	}
	// The nats-server accepts other separators too, but how it reads them depends on where its buffer ends.
	text, ended := strings.CutSuffix(line, "\r\n")
	if !ended || strings.ContainsFunc(text, func(r rune) bool { return r != ' ' && isUnsafe(r) }) {
		return frame{}, fmt.Errorf("%w %.100q", errForged, line)
	}
	verb, rest, _ := strings.Cut(text, " ")
	if verb != "LMSG" && verb != "HMSG" {
		return frame{verb: verb, raw: []byte(line)}, nil
	}
	args := strings.FieldsFunc(rest, func(c rune) bool { return c == ' ' })
	if n := len(args); verb == "LMSG" && n > 0 {
		args = append(args[:n-1], "0", args[n-1])
	}
	if len(args) < 3 {
		return frame{}, fmt.Errorf("invalid message arguments %.200q", line)
	}
	headerSize, size, err := parseSizes(args)
	if err != nil {
		return frame{}, err
	}
	f := frame{verb: verb, subject: args[0], raw: make([]byte, len(line)+size+2)} // includes the trailing CRLF
	switch {
	case len(args) == 4:
		f.reply = args[1]
	case len(args) > 4 && args[1] == "+":
		f.reply = args[2]
	}
	payload := f.raw[copy(f.raw, line):]
	f.header, f.body = payload[:headerSize], payload[headerSize:size]
	_, err = io.ReadFull(r, payload)
	return f, err
}

// parseSizes parses the last two arguments of a message: the size of the header and the total size.
func parseSizes(args []string) (header, total int, err error) {
	headerSize, headerErr := strconv.ParseUint(args[len(args)-2], 10, 24)
	size, sizeErr := strconv.ParseUint(args[len(args)-1], 10, 24)
	if headerErr != nil || sizeErr != nil || headerSize > size {
		return 0, 0, fmt.Errorf("invalid message size in %.200q", args)
	}
	return int(headerSize), int(size), nil
}
