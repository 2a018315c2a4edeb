package output

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"
)

// This file lays out tables. On a terminal, long cells wrap so that the table fits the terminal's
// width. If the table is still too wide, the last columns are omitted, very long cells are
// truncated, and a note says so. In a pipe, each record is printed in full on one line.

// Sheet is the destination of a table, with its layout limits.
type Sheet struct {
	W       io.Writer
	colored bool
	Width   int // in characters; 0 means unlimited
	height  int // maximum terminal rows that one wrapped table line may take; 0 means unlimited
	fixed   int // number of leading columns that never wrap
}

func NewSheet(w io.Writer) Sheet {
	s := Sheet{W: w, colored: isColored(w)}
	if IsTerminal(w) {
		s.Width = Width(w)
	}
	return s
}

// gap is the number of spaces between columns. minColumnWidth is the narrowest that a column can
// become. If the table still does not fit, some columns are omitted.
const gap, minColumnWidth = 2, 8

// maxRecordRows is the maximum number of lines that one record takes in a table when its cells
// wrap. That is enough for a 63-character name in the narrowest column.
const maxRecordRows = 9

// WriteTable prints a header line and one line per record.
func WriteTable[T any](s Sheet, records []T, columns []Column[T]) error {
	lines := make([][]Cell, 1, len(records)+1)
	for _, c := range columns {
		lines[0] = append(lines[0], Cell{strings.ToUpper(c.Name), Bold})
	}
	for _, r := range records {
		line := make([]Cell, len(columns))
		for i, c := range columns {
			line[i] = c.Value(r)
		}
		lines = append(lines, line)
	}
	widths := widthsOf(lines)
	if len(columns) > 1 && columns[0].Name == "id" && widths[0] <= s.Width/3 { // A wrapped ID cannot be copied.
		s.fixed = 1
	}
	fits := s.columns(widths)
	for i := range lines {
		lines[i] = lines[i][:fits]
	}
	s.height = maxRecordRows
	if err := WriteAligned(s, lines); err != nil || fits == len(columns) {
		return err
	}
	var names []string
	for _, c := range columns[fits:] {
		names = append(names, c.Name)
	}
	return s.printOmissionNote("columns not shown: " + strings.Join(names, ", "))
}

// printOmissionNote prints a note about what the table omits and how to see it.
func (s Sheet) printOmissionNote(what string) error {
	_, err := fmt.Fprintln(s.W, strings.Join(Wrap(what+"; widen the window or use -o json", s.Width), "\n"))
	return err
}

// WriteFields prints one record with one line per column.
func WriteFields[T any](s Sheet, record T, columns []Column[T]) error {
	lines := make([][]Cell, len(columns))
	for i, c := range columns {
		lines[i] = []Cell{{c.Name, Bold}, c.Value(record)}
	}
	return WriteAligned(s, lines)
}

// widthsOf returns the width that each column needs for its cells. The optional arguments are the
// columns' minimum widths.
func widthsOf(lines [][]Cell, least ...int) []int {
	widths := slices.Clone(least)
	for _, line := range lines {
		for i, c := range line {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			widths[i] = max(widths[i], utf8.RuneCountInString(c.display()))
		}
	}
	return widths
}

// columns returns the number of columns that fit side by side if long cells are wrapped.
func (s Sheet) columns(widths []int) int {
	sum := -gap
	for i, w := range widths {
		if i >= s.fixed {
			w = min(w, minColumnWidth)
		}
		if sum += gap + w; s.Width > 0 && sum > s.Width && i > 0 {
			return i
		}
	}
	return len(widths)
}

// fit narrows the widest columns until all fit.
func (s Sheet) fit(widths []int) {
	over := gap*(len(widths)-1) - s.Width
	for _, w := range widths {
		over += w
	}
	widths = widths[s.fixed:]
	for ; s.Width > 0 && over > 0; over-- {
		widest := slices.Index(widths, slices.Max(widths))
		if widths[widest] == 1 {
			return
		}
		widths[widest]--
	}
}

// WriteAligned prints lines of cells, and pads every cell except the last to its column's width.
// The optional arguments are minimum column widths, which apply if there is space.
func WriteAligned(s Sheet, lines [][]Cell, least ...int) error {
	widths := widthsOf(lines, least...)
	s.fit(widths)
	var b strings.Builder
	cut := false
	for _, line := range lines {
		parts := make([][]string, len(line))
		height := 0
		for i, c := range line {
			parts[i] = fold(c.display(), widths[i])
			if s.height > 0 && len(parts[i]) > s.height {
				parts[i] = append(parts[i][:s.height-1], "…")
				cut = true
			}
			height = max(height, len(parts[i]))
		}
		for row := range height {
			s.writeRow(&b, line, parts, widths, row)
		}
	}
	if _, err := io.WriteString(Raw(s.W), b.String()); err != nil || !cut {
		return err
	}
	return s.printOmissionNote("cells ending in … are truncated")
}

// writeRow writes one terminal line of a table row whose cells wrap over several lines.
func (s Sheet) writeRow(b *strings.Builder, line []Cell, parts [][]string, widths []int, row int) {
	blanks := 0
	for i, c := range line {
		text := ""
		if row < len(parts[i]) {
			text = parts[i][row]
		}
		if text != "" {
			b.WriteString(strings.Repeat(" ", blanks))
			blanks = 0
			if s.colored && c.Color != "" {
				b.WriteString(string(c.Color) + text + string(reset))
			} else {
				b.WriteString(text)
			}
		}
		blanks += widths[i] - utf8.RuneCountInString(text) + gap
	}
	b.WriteByte('\n')
}

// fold splits text into parts no longer than width. It prefers to break between words or after a
// comma. It can also break after punctuation inside a name or address, but only if the resulting
// part is nearly as long as width.
func fold(text string, width int) (parts []string) {
	rest := []rune(text)
	for len(rest) > width {
		at := width
		comma := lastIndex(rest[:width], ",") + 1
		if comma == 0 && rest[width] == ',' { // the item fits, but its trailing comma does not
			comma = width
		}
		if i := max(comma, lastIndex(rest[:width+1], " ")); i > 0 && (i == comma || i >= width/4) {
			at = i
		} else if i := lastIndex(rest[:width], ";:./-"); i >= width*3/4 {
			at = i + 1
		}
		parts = append(parts, strings.TrimRight(string(rest[:at]), " "))
		rest = []rune(strings.TrimLeft(string(rest[at:]), " "))
	}
	return append(parts, string(rest))
}

// lastIndex returns the index of the last rune in text that occurs in the "marks" string, or -1.
func lastIndex(text []rune, marks string) int {
	for i := len(text) - 1; i >= 0; i-- {
		if strings.ContainsRune(marks, text[i]) {
			return i
		}
	}
	return -1
}

// HelpWidth is a width that fits every terminal.
const HelpWidth = 80

// Wrap breaks text into lines of at most width characters.
func Wrap(text string, width int) []string { return WrapWords(strings.Fields(text), width) }

func WrapWords(words []string, width int) (lines []string) {
	line := ""
	for _, word := range words {
		if line != "" && utf8.RuneCountInString(line+" "+word) > width {
			lines, line = append(lines, line), ""
		}
		line = strings.TrimLeft(line+" "+word, " ")
	}
	return append(lines, line)
}
