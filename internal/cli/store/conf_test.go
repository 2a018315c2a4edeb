package store

import (
	"fmt"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const (
	sampleConf    = "# comment\n[global]\n\tmon host = [v2:192.0.2.1:3300],\\\n192.0.2.2 ; comment\nfsid = \"abc\"\n[client]\nrbd-cache = true\n[osd]\nx = 1\n"
	sampleKeyring = "[mon.]\nkey = M==\n[client.a]\n\tkey = A==\n\tcaps osd = \"profile rbd pool=x\"\n[client.b]\nkey = B==\n"
)

func TestParseConf(t *testing.T) {
	c := &argonv1.CephConnection{}
	warnings, err := parseConf(sampleConf, c)
	if err != nil || c.GetMonitors() != "[v2:192.0.2.1:3300],192.0.2.2" || c.GetFsid() != "abc" {
		t.Errorf("got %v, %v", c, err)
	}
	if len(warnings) != 1 || !strings.Contains(warnings[0], "ignored: rbd_cache;") {
		t.Errorf("got warnings %q, want one about rbd_cache", warnings)
	}
}

func TestParseKeyring(t *testing.T) {
	for wanted, want := range map[string]string{"a": "a A== <nil>", "client.b": "b B== <nil>", "": "several keys", "c": "no key for c"} {
		if got := fmt.Sprintln(parseKeyring(sampleKeyring, wanted)); !strings.Contains(got, want) {
			t.Errorf("user %q: got %s, want %s", wanted, got, want)
		}
	}
}

func FuzzParseOptions(f *testing.F) {
	f.Add(sampleConf)
	f.Add(sampleKeyring)
	f.Fuzz(func(t *testing.T, text string) {
		options, _ := parseOptions(text)
		for _, o := range options {
			if strings.Contains(o.section+o.name+o.value, "\n") {
				t.Errorf("option %q spans lines", o)
			}
		}
	})
}
