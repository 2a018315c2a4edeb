package output

import (
	"bytes"
	"strings"
	"testing"
)

// Wrapping a cell's text loses no characters and keeps punctuation in place.
func TestFold(t *testing.T) {
	for text, want := range map[string]string{
		"": "", "12345678": "12345678", "192.168.100.112": "192.168.|100.112", "100GiB/513GiB": "100GiB/|513GiB",
		"no server has room": "no|server|has room", "a b c d e f g": "a b c d|e f g", "abcdefghijkl": "abcdefgh|ijkl",
		"10.1.0.7,fd00::7": "10.1.0.7|,fd00::7",
		"fd0::7,fd0::8":    "fd0::7,|fd0::8", "a,fd00::7": "a,|fd00::7", "a,b,fd00::1:2:3": "a,b,|fd00::1:|2:3",
	} {
		if got := strings.Join(fold(text, 8), "|"); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
}

func TestWriteAligned(t *testing.T) {
	lines := [][]Cell{{{"NAME", Bold}, {"STATE", Bold}}, {Plain("web"), {"running", Green}}, {Plain("database"), Plain("")}}
	var out bytes.Buffer
	if err := WriteAligned(Sheet{W: &out}, lines); err != nil {
		t.Fatal(err)
	}
	if want := "NAME      STATE\nweb       running\ndatabase  -\n"; out.String() != want {
		t.Errorf("got\n%swant\n%s", out.String(), want)
	}
	out.Reset()
	if err := WriteAligned(Sheet{W: &out, colored: true}, lines); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(out.String(), string(Green)+"running"+string(reset)+"\n") {
		t.Errorf("no color: %q", out.String())
	}
}

func TestIDsDoNotWrap(t *testing.T) {
	const id = "01jb8w5d3kq7r2m9x4t6v0c1ze"
	long := Text("detail", func(string) string { return strings.Repeat("x", 30) })
	columns := []Column[string]{Text("id", strings.Clone), long, long, long}
	var out bytes.Buffer
	if err := WriteTable(Sheet{W: &out, Width: HelpWidth}, []string{id}, columns); err != nil || !strings.Contains(out.String(), id) {
		t.Errorf("error %v, table:\n%s", err, &out)
	}
}
