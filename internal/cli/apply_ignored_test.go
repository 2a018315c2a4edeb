package cli

import (
	"strings"
	"testing"
)

func TestApplyWarnsAboutCreationOnlyFields(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.argon("{kind: volume, name: copy, image: debian}\n---\n{kind: volume, name: scratch, sizeBytes: 8MiB, store: local, 'on': s1}", "apply", "-f", "-")
	for _, tt := range []struct{ document, want string }{
		{"{kind: machine, name: target, image: debian}", ""},
		{"{kind: machine, name: new, image: debian, 'on': s1}", ""},
		{"{kind: volume, name: copy, image: debian}", ""},
		{"{kind: volume, name: scratch, 'on': s1}", ""},
		{"{kind: machine, name: target, image: app-disk, storage: {class: sample}}", "are not applied: image, storage\n"},
		{"{kind: machine, name: target, image: debian, spec: {cloudInit: {userData: text}}}", "neither compared nor applied: cloudInit\n"},
		{"{kind: volume, name: data, image: debian}", "neither compared nor applied: image\n"},
		{"{kind: volume, name: copy, trust: true}", "neither compared nor applied: trust\n"},
		{"{kind: volume, name: scratch, 'on': s2}", "are not applied: on\n"},
	} {
		r := runArgon(a.dir, tt.document, "apply", "-f", "-", "--dry-run")
		if r.code != 0 || !strings.HasSuffix(r.err, tt.want) || tt.want == "" && r.err != "" {
			t.Errorf("%s: exit status %d, stderr %q, want %q", tt.document, r.code, r.err, tt.want)
		}
	}
}
