package parselimit

import (
	"fmt"
	"strings"
	"testing"
)

func TestYAMLLimits(t *testing.T) {
	doubling := "- &a0 x\n"
	for i := range 100 {
		doubling += fmt.Sprintf("- &a%d [*a%d, *a%[2]d]\n", i+1, i)
	}
	for name, c := range map[string]struct{ text, want string }{
		"merge key":   {"a: &a {x: 1}\nb: {<<: *a}", "<nil>"},
		"empty":       {"", "<nil>"},
		"doubling":    {doubling, "aliases expand"},
		"tag prefix":  {"%TAG !e! long\n---\n[!e!a x]", "TAG directives"},
		"cycle":       {"&a [*a]", "aliases expand"},
		"many values": {"[" + strings.Repeat("a,", maxValues) + "]", "too many values"},
	} {
		if got := fmt.Sprint(UnmarshalYAML([]byte(c.text), new(any))); !strings.Contains(got, c.want) {
			t.Errorf("%s: error = %s, want %q", name, got, c.want)
		}
	}
}

func FuzzUnmarshalYAML(f *testing.F) {
	f.Add([]byte("a: &a [x, y]\nb: &b [*a, *a]\nc: {<<: {d: *b}}"))
	f.Fuzz(func(t *testing.T, text []byte) {
		var v any
		if UnmarshalYAML(text, &v) == nil && len(fmt.Sprint(v)) > nodeBytes*len(text)+maxAliasBytes {
			t.Errorf("%q expands beyond the limit", text)
		}
	})
}
