package e2e_test

import (
	"slices"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestRunOptions covers the runtime options that depend on the cluster: secrets, exec, name
// resolution, and the confinement of a container that controls its own network namespace.
func TestRunOptions(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 1, Netns: true})
	s := c.S(1)
	for name, value := range map[string]string{"script": "#!/bin/sh\necho ran\n", "empty": ""} {
		secret := &argonv1.Secret{Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.SecretSpec{Value: []byte(value)}}
		_, _, err := client.Create(t.Context(), c.API(s), secret)
		must(t, err)
	}
	image := parityCase{name: "idle", script: "cat"}.archive(t, parityBase(t))
	c.Argon(s, "app", "run", "peer", image, "--init", "--stdin-open")
	c.Argon(s, append([]string{"app", "run", "web", image}, strings.Fields(`--init --stdin-open --read-only --cap-add NET_ADMIN
		--volume data:/data,size=64MiB,replicas=1 --secret script --secret script:/data/bin/start,mode=0755 --secret empty,uid=5,gid=6,mode=0440
		--hostname node{instance} --domainname example --add-host server=host-gateway --dns 127.0.0.2 --dns-search example --dns-option ndots:2`)...)...)

	for _, step := range []struct{ flags, script, want string }{
		{"--user app --workdir /tmp --env A=b", "echo $(id -u) $HOME $PWD $A", "1000 /home/app /tmp b"},
		{"--user app", "sh /run/secrets/script; /data/bin/start", "ran\nran"},
		{"", "stat -c '%s %a %u %g' /run/secrets/empty", "0 440 5 6"},
		{"", "hostname -f", "node1.example"},
		{"", "cat /etc/resolv.conf", " example\noptions ndots:2"},
		{"", "ping -c 1 peer && ping -c 1 server", "1 packets received"},
		{"", `nslookup outside.example $(ip route | awk '/default/ { print $3 }'); true`, "REFUSED"},
		{"", `ip=$(ip route | awk '/default/ { print $3 }')99; ip addr add $ip dev eth0 && ! ping -4 -c 1 -W 1 -I $ip peer`, "0 packets received"},
	} {
		args := slices.Concat([]string{"app", "exec", "web"}, strings.Fields(step.flags), []string{"--", "sh", "-c", step.script})
		if got, err := s.Exec(t.Context(), args...); err != nil || !strings.Contains(got, step.want) {
			t.Errorf("%s: got %q, %v, want %q", step.script, got, err, step.want)
		}
	}
	if got := c.Argon(s, "app", "show", "web"); !strings.Contains(got, "--dns 127.0.0.2") {
		t.Errorf("app show lacks the options:\n%s", got)
	}
}
