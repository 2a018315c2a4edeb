package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestEdit(t *testing.T) {
	s, scratch := startAPIServer(t), t.TempDir()
	t.Setenv("TMPDIR", scratch)
	s.argon("", "network", "create", "default")
	s.argon("", "network", "create", "office")
	s.argon("", strings.Fields("firewall create r --network default --deny --port 22 --protocol tcp --label a=b")...)
	for _, step := range []struct{ editor, want string }{
		{"true", "nothing to change"},
		{"sed -i 's/first: 22/first: 23/; /protocol/d; /labels/d; /a: b/d; /priority/d'", "firewall r updated"},
		{"sed -i s/default/office/", "network_id cannot be changed"},
		{"sed -i s/action/verdict/", "unknown field"},
		{"echo '{kind: firewall, name: r, external: true}' >", "must define a firewall rule"},
		{"false", "run false"},
	} {
		t.Setenv("VISUAL", step.editor)
		if r := runArgon(s.dir, "", "edit", "firewall", "r"); !strings.Contains(r.out+r.err, step.want) {
			t.Errorf("%s: got %+v, want %q", step.editor, r, step.want)
		}
	}
	const want = "--- kind: firewall name: r spec: networkId: default priority: 10 action: deny ports: - first: 23"
	if got := strings.Join(strings.Fields(s.argon("", "get", "firewall", "r", "-o", "yaml")), " "); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if kept, _ := filepath.Glob(scratch + "/argon-edit-*"); len(kept) != 4 {
		t.Errorf("got the files %v, want one for each failure", kept)
	}
}

func TestEditDetectsConcurrentChange(t *testing.T) {
	s, pipe := startAPIServer(t), filepath.Join(t.TempDir(), "pipe")
	s.must(unix.Mkfifo(pipe, 0o600))
	t.Setenv("TMPDIR", t.TempDir())
	t.Setenv("VISUAL", "cat "+pipe+" >")
	s.argon("", "group", "create", "g")
	stderr := make(chan string)
	go func() { stderr <- runArgon(s.dir, "", "edit", "group", "g").err }()
	editor, err := os.OpenFile(pipe, os.O_WRONLY, 0) // This returns once the editor runs.
	s.must(err)
	s.argon("", "group", "set", "g", "--description", "theirs")
	fmt.Fprint(editor, "{kind: group, name: g, spec: {description: mine}}")
	s.must(editor.Close())
	if got := <-stderr; !strings.Contains(got, "was changed since") || !strings.Contains(got, "kept in") {
		t.Errorf("got %q, want a conflict", got)
	}
}

func TestExplain(t *testing.T) {
	for subject, want := range map[string]string{
		"firewall":                      "spec.action (allow|deny, required)",
		"network.spec.bridged.vlan":     "at most 4094, immutable)\n    The VLAN ID",
		"network.spec.bridged.bgpPeer":  "password (string, at most 80 bytes, secret)",
		"network.spec.bridge":           "no field",
		"none":                          "unsupported kind",
		"machine.spec.memoryBytes":      "at most 4.0 TiB, default 512 MiB",
		"app.spec.template.stopTimeout": "1s to 1h0m0s, default 10s",
		"app.spec.template.firmware":    "no field",
	} {
		if r := runArgon(t.TempDir(), "", "explain", subject); !strings.Contains(r.out+r.err, want) {
			t.Errorf("%s: got %+v, want %q", subject, r, want)
		}
	}
}

func TestChangingTheMetaKeepsASecret(t *testing.T) {
	a := newApplyTester(t)
	t.Setenv("VISUAL", "echo 'labels: {a: b}' >>")
	a.expect("", "secret set s --label a=b", 1, "value is empty")
	a.expect("first", "secret set s --deletion-protection", 0, "")
	a.expect("", "secret rm s", 1, "deletion protection")
	a.expect("", "edit secret s", 0, "updated")
	a.expect("", "secret set s --deletion-protection=false", 0, "unchanged")
	a.expect("{kind: secret, name: s, labels: {a: b}, deletionProtection: false, value: first}", "diff -f -", 0, "")
	a.expect("second", "secret set s --label a=c", 0, "")
	a.expect("{kind: secret, name: s, labels: {a: c}, value: second}", "diff -f -", 0, "")
}
