package cli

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

// sheet is what a table is written on.
type sheet struct {
	w       io.Writer
	colored bool
	width   int // in columns; 0: as wide as may be
	height  int // how many rows a line takes at most; 0: as many as it needs
}

func sheetOf(w io.Writer) sheet {
	s := sheet{w: w, colored: isColored(w)}
	if isTerminal(w) {
		s.width = widthOf(w)
	}
	return s
}

// gap is how many blanks are between two columns, narrow how wide a column is at
// least before others are left out for it, unless it needs less.
const gap, narrow = 2, 8

// tall is how many rows a record takes at most beside others: a name of 63
// characters is whole in the narrowest column.
const tall = 9

// writeTable prints a line of column names and a line for every record.
func writeTable[T any](s sheet, records []T, columns []column[T]) error {
	lines := make([][]cell, 1, len(records)+1)
	for _, c := range columns {
		lines[0] = append(lines[0], cell{strings.ToUpper(c.name), bold})
	}
	for _, r := range records {
		line := make([]cell, len(columns))
		for i, c := range columns {
			line[i] = c.value(r)
		}
		lines = append(lines, line)
	}
	fits := s.columns(widthsOf(lines))
	for i := range lines {
		lines[i] = lines[i][:fits]
	}
	s.height = tall
	if err := writeAligned(s, lines); err != nil || fits == len(columns) {
		return err
	}
	var names []string
	for _, c := range columns[fits:] {
		names = append(names, c.name)
	}
	return s.explain("no room here for " + strings.Join(names, ", "))
}

// explain says what a table does not show, and where that is.
func (s sheet) explain(what string) error {
	_, err := fmt.Fprintln(s.w, strings.Join(wrap(what+": a wider window and -o json have all", s.width), "\n"))
	return err
}

// writeFields prints one record, a line for every column.
func writeFields[T any](s sheet, record T, columns []column[T]) error {
	lines := make([][]cell, len(columns))
	for i, c := range columns {
		lines[i] = []cell{{c.name, bold}, c.value(record)}
	}
	return writeAligned(s, lines)
}

// widthsOf is how wide each column must be for its cells, and at least.
func widthsOf(lines [][]cell, least ...int) []int {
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
func (s sheet) columns(widths []int) int {
	sum := -gap
	for i, w := range widths {
		if sum += gap + min(w, narrow); s.width > 0 && sum > s.width && i > 0 {
			return i
		}
	}
	return len(widths)
}

// fit narrows the widest columns until all fit.
func (s sheet) fit(widths []int) {
	over := gap*(len(widths)-1) - s.width
	for _, w := range widths {
		over += w
	}
	for ; s.width > 0 && over > 0; over-- {
		widest := slices.Index(widths, slices.Max(widths))
		if widths[widest] == 1 {
			return
		}
		widths[widest]--
	}
}

// writeAligned pads every cell but a line's last to the width of its column,
// which is at least what least says where there is room.
func writeAligned(s sheet, lines [][]cell, least ...int) error {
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
	if _, err := io.WriteString(raw(s.w), b.String()); err != nil || !cut {
		return err
	}
	return s.explain("no room here for what … stands for")
}

// writeRow writes one of the rows that a line takes.
func (s sheet) writeRow(b *strings.Builder, line []cell, parts [][]string, widths []int, row int) {
	blanks := 0
	for i, c := range line {
		text := ""
		if row < len(parts[i]) {
			text = parts[i][row]
		}
		if text != "" {
			b.WriteString(strings.Repeat(" ", blanks))
			blanks = 0
			if s.colored && c.color != "" {
				b.WriteString(string(c.color) + text + string(reset))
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
