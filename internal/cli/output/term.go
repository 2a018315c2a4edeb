package output

import (
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/term"
)

// color is a terminal's escape sequence.
type color string

const (
	reset  color = "\x1b[0m"
	Bold   color = "\x1b[1m"
	Red    color = "\x1b[31m"
	Green  color = "\x1b[32m"
	Yellow color = "\x1b[33m"
)

// IsTerminal reports whether a person is at the other end of a file.
func IsTerminal(f any) bool {
	if w, ok := f.(io.Writer); ok {
		f = Raw(w)
	}
	file, ok := f.(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

// CanRedraw reports whether what was written to w can be written over.
func CanRedraw(w io.Writer) bool { return IsTerminal(w) && os.Getenv("TERM") != "dumb" }

// isColored reports whether w shows colors, and who reads it wants them
// (no-color.org).
func isColored(w io.Writer) bool { return CanRedraw(w) && os.Getenv("NO_COLOR") == "" }

// Progress is one line on the terminal that says what is being waited for.
// Where there is no terminal it says nothing. Safe for concurrent use.
type Progress struct {
	w    io.Writer
	stop chan struct{}
	done sync.WaitGroup

	mu   sync.Mutex
	text string
}

const (
	spinEvery = 120 * time.Millisecond
	eraseLine = "\r\x1b[K"
)

// NewProgress shows text with a spinner on w until Stop is called.
func NewProgress(w io.Writer, text string) *Progress {
	p := &Progress{w: Raw(w), stop: make(chan struct{}), text: text}
	if CanRedraw(w) {
		p.done.Go(p.spin)
	}
	return p
}

// Set changes the text.
func (p *Progress) Set(text string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.text = text
}

// Stop wipes the line. It is called once.
func (p *Progress) Stop() {
	close(p.stop)
	p.done.Wait()
}

func (p *Progress) spin() {
	tick := time.NewTicker(spinEvery)
	defer tick.Stop()
	frames := []rune("⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏")
	for i := 0; ; i++ {
		select {
		case <-p.stop:
			fmt.Fprint(p.w, eraseLine)
			return
		case <-tick.C:
			p.mu.Lock()
			text := EscapeLine(p.text)
			p.mu.Unlock()
			fmt.Fprintf(p.w, "%s%c %s", eraseLine, frames[i%len(frames)], clip(text, Width(p.w)-2))
		}
	}
}

// Width is how wide a terminal is.
func Width(w io.Writer) int {
	if f, ok := Raw(w).(*os.File); ok {
		if width, _, err := term.GetSize(int(f.Fd())); err == nil && width > 0 {
			return width
		}
	}
	return HelpWidth
}

// clip shortens a text that would go on in the next line, which can't be written
// over.
func clip(text string, width int) string {
	if r := []rune(text); len(r) >= width {
		return string(r[:max(0, width-2)]) + "…"
	}
	return text
}
