package container_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/runopts"
)

// expect starts a container, and checks the output of each script in it.
func (h *host) expect(t *testing.T, s container.Spec, outputs map[string]string) {
	t.Helper()
	var script, want strings.Builder
	for command, output := range outputs {
		fmt.Fprintf(&script, "echo $( (%s) 2>/dev/null || echo failed)\n", command)
		fmt.Fprintf(&want, "out %s\n", output)
	}
	s.Args = []string{"sh", "-c", script.String()}
	wait(t, h.run(t, s))
	if got := h.log(t, "a"); !strings.HasSuffix(got, want.String()) {
		t.Errorf("script:\n%s\ngot:\n%s\nwant:\n%s", &script, got, &want)
	}
}

func TestOptionDefaults(t *testing.T) {
	h := newHost(t)
	if !h.limits {
		t.Skip("requires cgroups with memory limits")
	}
	h.expect(t, container.Spec{Limits: cgroup.Limits{MemoryBytes: 512 << 20, CPUPercent: 150}}, map[string]string{
		"ping -c 1 127.0.0.1 >/dev/null":                                                   "",
		"ip link set lo mtu 1500":                                                          "failed",
		"cat /proc/sys/net/core/somaxconn":                                                 "4096",
		"cat /proc/sys/net/ipv4/ping_group_range":                                          "0 65535",
		"cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes":            "536870912",
		"cd /sys/fs/cgroup; cat cpu.max || cat cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us": "150000 100000",
		"grep ' /sys/fs/cgroup.* rw' /proc/mounts":                                         "failed",
		"grep ' /dev/shm ' /proc/mounts | grep -o 'size=[0-9]*k'":                          "size=262144k",
		"touch /dev/mqueue/queue":                                                          "",
		"echo '::2 db' >> /etc/hosts":                                                      "",
		"ls /proc/self/fd":                                                                 "0 1 2 3",
	})
}

func TestOptions(t *testing.T) {
	s := container.Spec{ReadOnly: true, Options: runopts.Options{
		Init: true, StdinOpen: true, NoNewPrivileges: true, Groups: []string{"44"},
		DropCapabilities: []string{"ALL"}, AddCapabilities: []string{"NET_ADMIN", "DAC_OVERRIDE", "FOWNER"},
		Tmpfs:   []runopts.Tmpfs{{Path: "/cache", Bytes: 1 << 20, Mode: "750", UID: 5, GID: 6}},
		Devices: []runopts.Device{{HostPath: "/dev/zero", Path: "/dev/a/rw"}, {HostPath: "/dev/zero", Path: "/dev/ro", ReadOnly: true}},
		Ulimits: []runopts.Ulimit{{Name: "nofile", Soft: 100, Hard: 200}, {Name: "memlock", Hard: runopts.Unlimited}},
		Sysctls: map[string]string{"kernel.msgmax": "1000", "fs.mqueue.msg_max": "20", "net.ipv4.ip_forward": "1"},
		DNS:     runopts.DNS{Hostname: "db", Domain: "example"},
	}}
	newHost(t).expect(t, s, map[string]string{
		"cat /proc/1/comm":                               "init",
		"stat -L -c %F /proc/1/fd/0":                     "fifo",
		"grep -e CapBnd -e NoNewPrivs /proc/self/status": "CapBnd: 000000000000100a NoNewPrivs: 1",
		"id -G":                                     "0 44",
		"ip link set lo mtu 1500":                   "",
		"ping -c 1 127.0.0.1 >/dev/null":            "failed",
		"stat -c '%a %u %g' /cache":                 "750 5 6",
		"dd if=/dev/zero of=/cache/x bs=1M count=2": "failed",
		"head -c 1 /dev/ro > /dev/a/rw":             "",
		"busybox chmod 666 /dev/ro; echo > /dev/ro": "failed",
		"ulimit -Sn; ulimit -Hn":                    "100 200",
		"cd /proc/sys; cat kernel/msgmax fs/mqueue/msg_max net/ipv4/ip_forward": "1000 20 1",
		"echo $HOSTNAME; hostname; cat /proc/sys/kernel/domainname":             "db db example",
	})
}

// Linux 6.1 has this sysctl only in network namespaces that the host owns.
func TestOptionSomaxconn(t *testing.T) {
	s := container.Spec{Options: runopts.Options{Sysctls: map[string]string{"net.core.somaxconn": "511"}}}
	newHost(t).expect(t, s, map[string]string{"cat /proc/sys/net/core/somaxconn": "511"})
}

func TestFilesAnywhere(t *testing.T) {
	s := container.Spec{
		User: "5", ReadOnly: true, Mounts: []container.Mount{{Source: t.TempDir(), Target: "/data"}},
		Options: runopts.Options{Tmpfs: []runopts.Tmpfs{{Path: "/run"}}},
		Files: []container.File{
			container.SystemFile("/etc/resolv.conf", "generated"),
			{Target: "/etc/resolv.conf", Data: []byte("own")},
			{Target: "/run/scripts/start", Data: []byte("#!/bin/sh\necho started"), Mode: 0o755},
			{Target: "/data/conf/empty", UID: new(uint32), GID: new(uint32(7)), Mode: 0o440},
			{Target: "/old", Data: []byte("new")},
		},
	}
	h := newHost(t)
	if err := errors.Join(os.WriteFile(filepath.Join(h.root, "old"), []byte("old"), 0o600), os.Chmod(s.Mounts[0].Source, 0o755)); err != nil {
		t.Fatal(err)
	}
	h.expect(t, s, map[string]string{
		"cat /etc/resolv.conf": "own", "/run/scripts/start": "started", "cat /old": "new",
		"stat -c '%s %a %u %g' /data/conf/empty": "0 440 0 7",
	})
}

func TestLongLogLines(t *testing.T) {
	h := newHost(t)
	wait(t, h.run(t, shell(`printf '%040000d\r\n%016384d' 0 0`)))
	if got, want := h.log(t, "a"), fmt.Sprintf("out %040000d\r\nout %016384d\n", 0, 0); got != want {
		t.Errorf("got %d lines with %d bytes, want 2 with %d", strings.Count(got, "\n"), len(got), len(want))
	}
}

// A server without CAP_SYS_RESOURCE cannot raise the limits, and must say so.
func TestOptionCapabilitiesLiftLimits(t *testing.T) {
	h, s := newHost(t), shell("busybox renice -5 $$ && ulimit -l")
	s.AddCapabilities = []string{"IPC_LOCK", "SYS_NICE"}
	wait(t, h.run(t, s))
	got := h.log(t, "a")
	t.Log(got)
	if got != "out unlimited\n" && !strings.Contains(got, "is lowered to this server's maximum") {
		t.Error("the limits were neither lifted nor reported")
	}
}

// runc 1.1.15 rejects a user namespace in /proc/PID/fd. The test does not depend on the installed version.
func TestUserNamespaceIsMounted(t *testing.T) {
	c := newHost(t).run(t, container.Spec{Args: []string{"sleep", "1000"}})
	config, err := os.ReadFile(fmt.Sprintf("/proc/%d/root/dev/shm/config.json", c.PID()))
	if want := `{"type":"user","path":"/dev/shm/userns"}`; !strings.Contains(string(config), want) {
		t.Errorf("runc's configuration lacks %s: %v", want, err)
	}
}
