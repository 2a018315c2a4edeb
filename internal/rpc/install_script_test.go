package rpc

import (
	"os/exec"
	"strings"
	"testing"
)

func TestInstallScriptOnAnotherArchitecture(t *testing.T) {
	var script strings.Builder
	if err := installTemplate.Execute(&script, map[string]string{"Address": "s1", "Machine": "x86_64", "Fetch": "false"}); err != nil {
		t.Fatal(err)
	}
	const commands = `id() { echo 0; }; uname() { [ $1 = -s ] && echo Linux || echo $machine; }; `
	for _, tt := range []struct{ host, want string }{
		{`machine=aarch64`, "install the package for this host"},
		{`machine=aarch64; argon() { echo "$@"; }`, "server install --join s1"},
		{`machine=s390x`, "needs Linux on x86_64 or aarch64"},
	} {
		sh := exec.Command("/bin/sh", "-c", commands+tt.host+"\n"+script.String())
		sh.Env = []string{"PATH=/nonexistent"}
		if out, err := sh.CombinedOutput(); !strings.Contains(string(out), tt.want) {
			t.Errorf("with %s: got %q, want %q; %v", tt.host, out, tt.want, err)
		}
	}
}
