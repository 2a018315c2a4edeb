package confirm

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
)

func TestReadLine(t *testing.T) {
	r, w := io.Pipe()
	go func() { _, _ = io.WriteString(w, " move them \nand more") }()
	// ReadLine must return at the newline, because a terminal is never closed.
	if line, err := ReadLine(t.Context(), r); line != "move them" || err != nil {
		t.Errorf("got %q, %v", line, err)
	}
	_ = r.Close()
	silent, never := io.Pipe()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := ReadLine(ctx, silent); !errors.Is(err, context.Canceled) {
		t.Errorf("after an interrupt: %v", err)
	}
	_ = never.Close()
	if line, err := ReadLine(t.Context(), strings.NewReader("no newline")); line != "no newline" || err != nil {
		t.Errorf("got %q, %v", line, err)
	}
}
