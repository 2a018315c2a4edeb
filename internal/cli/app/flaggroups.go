package app

import "github.com/argon-cluster/argon/internal/cli/command"

// flagGroups are the headings under which the help of `argon app run` and `argon app update` lists
// flags.
var flagGroups = []command.FlagGroup{
	{
		Title: "Container", Flags: []string{
			"image", "pull", "entrypoint", "remove-entrypoint", "workdir", "env", "env-file", "remove-env", "init",
			"terminal", "stdin-open", "stop-signal", "restart",
		},
	},
	{
		Title: "Privileges", Flags: []string{
			"user", "group-add", "remove-group", "read-only", "no-new-privileges", "cap-add", "remove-cap", "cap-drop",
			"remove-cap-drop", "device", "remove-device",
		},
	},
	{
		Title: "Kernel settings and tmpfs",
		Flags: []string{"shm-size", "tmpfs", "remove-tmpfs", "ulimit", "remove-ulimit", "sysctl", "remove-sysctl"},
	},
	{
		Title: "Host names and DNS",
		Flags: []string{
			"hostname", "domainname", "add-host", "remove-host", "dns", "remove-dns", "dns-search", "remove-dns-search",
			"dns-option", "remove-dns-option",
		},
	},
	{
		Title: "Instances and placement",
		Flags: []string{
			"instances", "singleton", "zone", "on-label", "remove-on-label", "priority", "pin", "may-move", "on-failure",
		},
	},
	{
		Title: "Storage and secrets",
		Flags: []string{
			"volume", "remove-volume", "share", "remove-share", "secret", "remove-secret", "env-secret",
			"remove-env-secret", "reload-signal",
		},
	},
	{Title: "Networking", Flags: []string{"network", "remove-network", "host-network", "api-access", "publish", "unpublish"}},
	{Title: "Messaging", Flags: []string{"messaging-group", "allow-messaging", "deny-messaging"}},
	{
		Title: "Resource limits",
		Flags: []string{
			"cpus", "cpu-cap", "cpu-weight", "memory", "memory-reservation", "pids-limit", "writable-layer", "network-rate",
		},
	},
	{
		Title: "Health checks and updates",
		Flags: []string{
			"health", "health-interval", "health-timeout", "health-retries", "health-start-period",
			"health-start-interval", "health-restart", "update-order", "min-available", "update-deadline",
			"on-update-failure",
		},
	},
	{Title: "Backup hooks", Flags: []string{"backup-before", "backup-after", "backup-timeout"}},
	{Title: "Jobs", Flags: []string{"job", "tasks", "parallel", "retries", "task-timeout", "schedule", "time-zone", "replace"}},
	{Title: "Lifecycle and labels", Flags: []string{"depends-on", "remove-depends-on", "stop-timeout", "deletion-protection", "label"}},
}
