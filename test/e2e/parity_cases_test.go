package e2e_test

import (
	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// parityCase is an image that TestPodmanParity runs under both runtimes.
type parityCase struct {
	name string
	// image is the image's configuration. script, if set, becomes its shell-form command.
	image  v1.Config
	script string
	// flags go to both runtimes, and podmanFlags and argonFlags to only one. args follow the image.
	flags, podmanFlags, argonFlags, args string
	// stop makes the test stop the container once it has printed "ready".
	stop bool
	// code is the exit code under Podman, which shows that the case tests what it means to.
	code int
	// differs names a row of the table of differences in docs/reference/docker.md. Argon's result must
	// then contain the text in argon, and Podman's must not.
	differs, argon string
}

const (
	printEnv  = "env | grep -v -e ^ARGON_ -e ^container= -e ^TERM= | sort"
	printUser = "id; echo $HOME; pwd; umask"
	printCaps = "grep ^Cap /proc/self/status"
	trapStops = `for s in TERM INT QUIT USR1; do trap "echo $s; exit" $s; done; echo ready; while :; do sleep 0.1; done`
	// dockerCaps adds the default capabilities of Docker that Podman lacks.
	dockerCaps = "--cap-add NET_RAW,AUDIT_WRITE"
)

// printMounts prints the type and the generic flags of the mounts whose targets match a pattern.
func printMounts(pattern string) string {
	return `awk '$5 ~ "^(` + pattern + `)$" { sub(",relatime", "", $6); print $5, $6, $(NF-2) }' /proc/self/mountinfo | sort`
}

var echoImage = v1.Config{Entrypoint: []string{"echo", "entrypoint"}, Cmd: []string{"echo", "cmd"}}

var parityCases = []parityCase{
	{name: "user-default", script: printUser, differs: "Supplementary groups", argon: "groups=0"},
	{name: "user-root", image: v1.Config{User: "root"}, script: printUser},
	{name: "user-name", image: v1.Config{User: "app"}, script: printUser},
	{name: "user-number", image: v1.Config{User: "1000"}, script: printUser},
	{name: "user-group", image: v1.Config{User: "app:log"}, script: printUser},
	{name: "user-unlisted", image: v1.Config{User: "4321:77"}, podmanFlags: "--passwd=false", script: printUser},
	{name: "user-flag", image: v1.Config{User: "app"}, flags: "--user root --group-add log --group-add 99", script: printUser},
	{name: "user-su", script: "su app -c id"},
	{name: "user-setuid", image: v1.Config{User: "app"}, script: "/setuid/su root -c 'id -u'"},
	{
		name: "user-no-new-privileges", image: v1.Config{User: "app"}, script: "/setuid/su root -c 'id -u'", code: 1,
		podmanFlags: "--security-opt no-new-privileges", argonFlags: "--no-new-privileges",
	},
	{name: "user-high-id", script: "chown 70000 /tmp", differs: "User IDs", argon: "Invalid argument"},

	{name: "env-default", script: printEnv},
	{name: "env-image", image: v1.Config{Env: []string{"PATH=/bin", "HOME=/x", "A=b=c d", "EMPTY="}}, script: printEnv},
	{name: "env-override", image: v1.Config{Env: []string{"A=1"}}, flags: "-e A=2 -e HOSTNAME=h", script: `tr '\0' '\n' </proc/1/environ | grep -e ^A= -e ^HOSTN | sort`},
	{name: "env-file", flags: "--env-file testdata/parity.env -e B=flag", script: printEnv},
	{name: "env-extra", script: "env", differs: "Environment", argon: "ARGON_INSTANCE=1"},
	{name: "workdir-image", image: v1.Config{WorkingDir: "/new/dir"}, script: "pwd; stat -c '%a %u' ."},
	{name: "workdir-flag", image: v1.Config{WorkingDir: "/etc"}, flags: "--workdir /tmp", script: "pwd"},
	{name: "command-default", image: echoImage},
	{name: "command-arguments", image: echoImage, args: "a b"},
	{name: "command-entrypoint", image: echoImage, flags: "--entrypoint echo"},
	{name: "command-both", image: echoImage, flags: "--entrypoint echo", args: "a b"},
	{name: "command-no-entrypoint", image: echoImage, flags: "--entrypoint=", args: "echo a"},

	{name: "mounts-system", script: printMounts("/proc|/proc/sys|/sys|/dev/pts|/dev/shm|/dev/mqueue") + "; ls /dev | grep -vx argon; readlink /etc/mtab"},
	{name: "mounts-helper", script: "ls /dev", differs: "`/dev/argon`", argon: "argon"},
	{name: "mounts-shm", flags: "--shm-size 100m", script: "stat -f -c %b /dev/shm; stat -c %a /dev/shm"},
	{name: "mounts-shm-default", script: "df -k /dev/shm", differs: "`/dev/shm`", argon: "131072"},
	{name: "mounts-tmpfs", flags: "--tmpfs /a:noexec,size=1m,mode=700 --tmpfs /b:exec", script: printMounts("/a|/b") + "; stat -c %a /a /b; stat -f -c %b /a"},
	{name: "mounts-tmpfs-default", flags: "--tmpfs /a", script: printMounts("/a"), differs: "tmpfs", argon: "noexec"},
	{name: "mounts-read-only", flags: "--read-only", script: "touch /tmp/x /dev/shm/x /x", code: 1},
	{name: "mounts-device", flags: "--device /dev/zero:/dev/other", script: "stat -c '%F %t %T %a %u' /dev/other; head -c 3 /dev/other | wc -c"},
	{name: "hosts", flags: "--hostname db --add-host peer:192.0.2.7", script: "hostname; echo $HOSTNAME $(cat /etc/hostname); grep peer /etc/hosts; echo >>/etc/hosts"},

	{name: "caps-root", podmanFlags: dockerCaps, script: printCaps + "; grep -e NoNewPrivs -e Seccomp: /proc/self/status"},
	{name: "caps-default", script: printCaps, differs: "Default capabilities", argon: "a00425fb"},
	{name: "caps-user", image: v1.Config{User: "app"}, flags: "--cap-drop NET_RAW --cap-drop AUDIT_WRITE", script: printCaps},
	{name: "caps-drop-all", flags: "--cap-drop ALL --cap-add KILL", script: printCaps + "; chown 1 /tmp", code: 1},
	{
		name: "caps-user-added", image: v1.Config{User: "app"}, flags: "--cap-drop ALL --cap-add KILL", script: printCaps,
		differs: "Added capabilities", argon: `CapEff:\t0000000000000000`,
	},
	{name: "caps-ping", podmanFlags: dockerCaps, script: "ping -c 1 127.0.0.1 | grep transmitted"},
	{name: "caps-net-admin", flags: "--cap-add NET_ADMIN", script: "ip addr add 192.0.2.9/32 dev lo"},
	{name: "caps-mknod", flags: "--cap-add MKNOD", script: "mknod /tmp/zero c 1 5", differs: "Device nodes", argon: "not permitted"},
	{name: "low-port", image: v1.Config{User: "app"}, podmanFlags: "--sysctl net.ipv4.ip_unprivileged_port_start=0", script: "httpd -p 127.0.0.1:80"},
	{name: "sysctls", flags: "--sysctl net.core.somaxconn=511 --sysctl kernel.msgmax=999", script: "sysctl net.core.somaxconn kernel.msgmax"},
	{name: "ulimits", flags: "--ulimit core=0 --ulimit stack=1048576:2097152", script: "grep -e core -e stack /proc/self/limits"},
	{
		name: "limits", flags: "--memory 96m", podmanFlags: "--cpus 1.5", argonFlags: "--cpu-cap 150%",
		script: "cd /sys/fs/cgroup; cat memory.max cpu.max 2>/dev/null || cat memory/memory.limit_in_bytes cpu/cpu.cfs_quota_us",
	},

	{name: "signal-masks", image: v1.Config{Cmd: []string{"grep", "-e", "^SigBlk", "-e", "^SigIgn", "-e", "^Pid", "/proc/self/status"}}},
	{name: "signal-default", script: trapStops, stop: true},
	{name: "signal-image", image: v1.Config{StopSignal: "SIGQUIT"}, script: trapStops, stop: true},
	{name: "signal-flag", image: v1.Config{StopSignal: "SIGQUIT"}, flags: "--stop-signal USR1", script: trapStops, stop: true},
	{name: "signal-init", flags: "--init", script: trapStops, stop: true},
	{name: "signal-pid-one", script: "kill $$; echo survived"},
	{name: "init-reaps", flags: "--init", script: "pid=$(true & echo $!); while [ -e /proc/$pid ]; do sleep 0.1; done; echo $PPID"},
	{name: "exit-code", script: "exit 42", code: 42},
	{name: "exit-signal", flags: "--init", script: "kill $$", code: 143},
	{name: "exit-out-of-memory", flags: "--memory 64m", image: v1.Config{Cmd: []string{"dd", "if=/dev/zero", "of=/dev/null", "bs=500M", "count=1"}}, code: 137},
	{name: "exit-with-children", script: "sleep 1000 & echo done"},

	{name: "log-streams", image: v1.Config{User: "app"}, script: "echo a; echo b >&2; echo c >/dev/stdout; echo d >/dev/stderr; cat"},
	{name: "log-bytes", script: `printf 'a\r\n\n \t\033[1mü\377\n'`},
	{name: "log-long-line", script: `printf '%0100000d\n' 1`},
	{name: "log-many-lines", script: "seq 5000"},
	{name: "log-terminal", podmanFlags: "--tty", argonFlags: "--terminal", script: "tty; echo $TERM >&2"},
	{name: "log-last-line", script: "printf end", differs: "Logs", argon: `end\n`},
}
