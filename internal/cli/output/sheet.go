package output

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"
)

// This file lays out tables. On a terminal they fit its width: long cells go on in
// the next line, and where that is not enough the last columns are left out, and the
// rest of very long cells, which is said. Whoever reads from a pipe gets each record
// whole and in one line.

// Sheet is what a table is written on.
type Sheet struct {
	W       io.Writer
	colored bool
	Width   int // in columns; 0: as wide as may be
	height  int // how many rows a line takes at most; 0: as many as it needs
}

func NewSheet(w io.Writer) Sheet {
	s := Sheet{W: w, colored: isColored(w)}
	if IsTerminal(w) {
		s.Width = Width(w)
	}
	return s
}

// gap is how many blanks are between two columns, narrow how wide a column is at
// least before others are left out for it, unless it needs less.
const gap, narrow = 2, 8

// tall is how many rows a record takes at most beside others: a name of 63
// characters is whole in the narrowest column.
const tall = 9

// WriteTable prints a line of column names and a line for every record.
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
	fits := s.columns(widthsOf(lines))
	for i := range lines {
		lines[i] = lines[i][:fits]
	}
	s.height = tall
	if err := WriteAligned(s, lines); err != nil || fits == len(columns) {
		return err
	}
	var names []string
	for _, c := range columns[fits:] {
		names = append(names, c.Name)
	}
	return s.explain("no room here for " + strings.Join(names, ", "))
}

// explain says what a table does not show, and where that is.
func (s Sheet) explain(what string) error {
	_, err := fmt.Fprintln(s.W, strings.Join(Wrap(what+": a wider window and -o json have all", s.Width), "\n"))
	return err
}

// WriteFields prints one record, a line for every column.
func WriteFields[T any](s Sheet, record T, columns []Column[T]) error {
	lines := make([][]Cell, len(columns))
	for i, c := range columns {
		lines[i] = []Cell{{c.Name, Bold}, c.Value(record)}
	}
	return WriteAligned(s, lines)
}

// widthsOf is how wide each column must be for its cells, and at least.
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

// columns is how many of the columns fit beside each other, if long cells are
// folded.
func (s Sheet) columns(widths []int) int {
	sum := -gap
	for i, w := range widths {
		if sum += gap + min(w, narrow); s.Width > 0 && sum > s.Width && i > 0 {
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
	for ; s.Width > 0 && over > 0; over-- {
		widest := slices.Index(widths, slices.Max(widths))
		if widths[widest] == 1 {
			return
		}
		widths[widest]--
	}
}

// WriteAligned pads every cell but a line's last to the width of its column,
// which is at least what least says where there is room.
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
	return s.explain("no room here for what … stands for")
}

// writeRow writes one of the rows that a line takes.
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

// fold cuts a text into parts that are no longer than the width: between words, or behind
// a comma, or after a mark within a name or an address, if that leaves little room empty.
func fold(text string, width int) (parts []string) {
	rest := []rune(text)
	for len(rest) > width {
		at := width
		comma := lastIndex(rest[:width], ",") + 1
		if comma == 0 && rest[width] == ',' { // only the mark has no room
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

// lastIndex is where the last of some marks is; -1: there is none.
func lastIndex(text []rune, marks string) int {
	for i := len(text) - 1; i >= 0; i-- {
		if strings.ContainsRune(marks, text[i]) {
			return i
		}
	}
	return -1
}

// HelpWidth is what fits on every terminal.
const HelpWidth = 80

// Wrap breaks a text into lines of at most so many characters.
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
