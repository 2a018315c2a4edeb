package apps

import (
	"cmp"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

func TestInvalidRunOptions(t *testing.T) {
	for _, c := range []struct{ container, want string }{
		{`capabilities: "SYS_MODULE"`, "has no effect"},
		{`capabilities: "ALL"`, "unknown capability"},
		{`capabilities: "NET_ADMIN"`, "cannot be combined with shares"},
		{`drop_capabilities: "net_raw"`, "unknown capability"},
		{`additional_groups: "2147483648"`, "invalid group"},
		{`user: "-1"`, "invalid user"},
		{`command: ["", "x"]`, "executable is empty"},
		{`stop_signal: "SIGNONE"`, "invalid stop signal"},
		{`shm_bytes: 1000000000000000`, "want at most 16 TiB"},
		{`tmpfs {path: "cache"}`, "invalid tmpfs path"},
		{`tmpfs {path: "/data/"}`, "already in use"},
		{`tmpfs {path: "/a"} tmpfs {path: "/a/"}`, "already in use"},
		{`tmpfs {path: "/sys/fs/cgroup"}`, "reserved"},
		{`tmpfs {path: "/a" mode: "755,dev"}`, "invalid mode"},
		{`tmpfs {path: "/a" uid: 65536}`, "must not exceed"},
		{`secrets {name: "a" path: "/proc/a"}`, "reserved"},
		{`secrets {name: "a" path: "/elsewhere/a" writable: true}`, "needs a path inside"},
		{`secrets {name: "a" writable: true} reload_signal: "SIGHUP"`, "reload signal"},
		{`ulimits {name: "files"}`, "unknown ulimit"},
		{`ulimits {name: "core" soft: -1 hard: 5}`, "exceeds hard limit"},
		{`ulimits {name: "core" hard: -2}`, "negative"},
		{`ulimits {name: "core"} ulimits {name: "core"}`, "duplicate"},
		{`ulimits {name: "nofile"}`, "cannot start"},
		{`sysctls {key: "vm.max_map_count" value: "1"}`, "not namespaced"},
		{`sysctls {key: "net.core.rmem_max" value: "1"}`, "not namespaced"},
		{`sysctls {key: "net./../kernel/panic" value: "1"}`, "invalid sysctl name"},
		{`sysctls {key: "net.core.somaxconn" value: "many"}`, "not numeric"},
		{`devices {host_path: "/dev/../etc/shadow"}`, "invalid device path"},
		{`devices {host_path: "/dev/fuse" path: "/dev/pts/0"}`, "reserved"},
		{`devices {host_path: "/dev/sda" read_only: true}`, "cannot be combined with shares"},
		{`hostname: "a b"`, "invalid host name"},
		{`domain_name: "a..b"`, "invalid domain name"},
		{`extra_hosts {name: "a\nb" address: "::1"}`, "invalid extra host name"},
		{`extra_hosts {name: "a" address: "b"}`, "invalid IP address"},
		{`dns_servers: "dns.example"`, "invalid IP address"},
		{`dns_servers: ["::1", "::2", "::3"]`, "no more than 2"},
		{`dns_search: "a b"`, "invalid DNS search domain"},
		{`dns_options: "ndots:x"`, "invalid DNS option"},
	} {
		s := &argonv1.AppSpec{}
		if err := prototext.Unmarshal([]byte(`volumes {path: "/data"} template {shares {} container {`+c.container+`}}`), s); err != nil {
			t.Fatal(err)
		}
		if err := cmp.Or(standard.CheckLimits(s), checkRunOptions(resource.Object{Kind: "app", Name: "a"}, s)); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want an error with %q", c.container, err, c.want)
		}
	}
}
