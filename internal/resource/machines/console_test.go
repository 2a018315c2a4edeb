package machines

import (
	"io"
	"strings"
	"testing"
)

// chunkReader returns at most one chunk per Read.
type chunkReader struct {
	io.Writer
	list []string
}

func (p *chunkReader) Read(b []byte) (int, error) {
	if len(p.list) == 0 {
		return 0, io.EOF
	}
	n := copy(b, p.list[0])
	if p.list[0] = p.list[0][n:]; p.list[0] == "" {
		p.list = p.list[1:]
	}
	return n, nil
}

func (p *chunkReader) Close() error { return nil }

// A client that reconnects receives exactly the output that it has not seen.
func TestConsoleSkipsSeenOutput(t *testing.T) {
	for name, c := range map[string]struct {
		shown string
		list  []string
		want  string
	}{
		"first connection":               {"", []string{"abc", "def"}, "abcdef"},
		"no new output":                  {"abc", []string{"abc", "def"}, "def"},
		"new output":                     {"ab", []string{"xabc", "def"}, "cdef"},
		"repeated output":                {"a\n", []string{"a\na\nb", "c"}, "bc"},
		"seen output no longer buffered": {"zz", []string{"abc", "def"}, "abcdef"},
		"guest restarted":                {"login:", []string{"boot"}, "boot"},
		"console closed":                 {"x", nil, ""},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := io.ReadAll(skipShownHistory(&chunkReader{list: c.list}, []byte(c.shown)))
			if err != nil || string(got) != c.want {
				t.Errorf("got %q, %v, want %q", got, err, c.want)
			}
		})
	}
}

func TestConsoleSkipsSeenOutputWithSmallReads(t *testing.T) {
	r := skipShownHistory(&chunkReader{list: []string{"abcdefgh"}}, []byte("ab"))
	var got strings.Builder
	for b := make([]byte, 3); ; {
		n, err := r.Read(b)
		got.Write(b[:n])
		if err != nil {
			break
		}
	}
	if got.String() != "cdefgh" {
		t.Errorf("got %q", got.String())
	}
}
