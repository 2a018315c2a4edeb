package fetch

import (
	"fmt"
	"strings"
	"testing"
)

func TestParseCloudImages(t *testing.T) {
	const valid = "a:1 amd64 https://example.org/a.img SUMS\n"
	for text, want := range map[string]string{
		defaultList:                                                   "<nil>",
		valid + valid:                                                 "listed twice",
		"a:1 amd64 https://example.org/a.img":                         "line 1: want NAME",
		"a amd64 https://example.org/a.img SUMS":                      "invalid cloud image",
		"a:1 vax https://example.org/a.img SUMS":                      "unknown architecture",
		"a:1 amd64 https://example.org/a.img http://example.org/SUMS": "want https URLs",
		"a:1 amd64 https://user:password@example.org/a.img SUMS":      "without credentials",
	} {
		if _, err := ParseCloudImages(text); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%.70q: got %v, want %q", text, err, want)
		}
	}
}
