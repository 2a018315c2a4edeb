package output

import (
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/term"
)

// color is a terminal escape sequence.
type color string

const (
	reset  color = "\x1b[0m"
	Bold   color = "\x1b[1m"
	Red    color = "\x1b[31m"
	Green  color = "\x1b[32m"
	Yellow color = "\x1b[33m"
)

// IsTerminal reports whether f is a terminal.
func IsTerminal(f any) bool {
	if w, ok := f.(io.Writer); ok {
		f = Raw(w)
	}
	file, ok := f.(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

// CanRedraw reports whether output written to w can be overwritten.
func CanRedraw(w io.Writer) bool { return IsTerminal(w) && os.Getenv("TERM") != "dumb" }

// isColored reports whether w supports colors and NO_COLOR is not set (no-color.org).
func isColored(w io.Writer) bool { return CanRedraw(w) && os.Getenv("NO_COLOR") == "" }

// Progress is a status line with a spinner. It prints nothing unless the output is a terminal. It
// is safe for concurrent use.
type Progress struct {
	w    io.Writer
	stop chan struct{}
	done sync.WaitGroup

	mu   sync.Mutex
	text string
}

const (
	spinInterval = 120 * time.Millisecond
	eraseLine    = "\r\x1b[K"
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

// Stop erases the line. It must be called only once.
func (p *Progress) Stop() {
	close(p.stop)
	p.done.Wait()
}

func (p *Progress) spin() {
	tick := time.NewTicker(spinInterval)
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

// Width returns the width of a terminal, or HelpWidth if it is unknown.
func Width(w io.Writer) int {
	if f, ok := Raw(w).(*os.File); ok {
		if width, _, err := term.GetSize(int(f.Fd())); err == nil && width > 0 {
			return width
		}
	}
	return HelpWidth
}

// clip truncates text that would wrap, because a wrapped line cannot be overwritten.
func clip(text string, width int) string {
	if r := []rune(text); len(r) >= width {
		return string(r[:max(0, width-2)]) + "…"
	}
	return text
}
