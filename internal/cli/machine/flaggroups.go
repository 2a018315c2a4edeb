package machine

import "github.com/argon-cluster/argon/internal/cli/command"

// flagGroups are the headings under which the help of `argon machine create`, `set` and `import`
// lists flags.
var flagGroups = []command.FlagGroup{
	{Title: "Import source", Flags: []string{"format", "ssh", "ssh-command", "sudo", "stop", "last"}},
	{
		Title: "Image and disks", Flags: []string{
			"image", "disk", "volume", "cdrom", "floppy", "attach", "detach", "store", "replicas", "class", "encrypt", "only-on",
		},
	},
	{Title: "System container", Flags: []string{"container", "own-network-config"}},
	{Title: "CPU and memory", Flags: []string{
		"cpus", "max-cpus", "memory", "max-memory", "acceleration", "cpu-type", "cpuset", "huge-pages",
	}},
	{Title: "Networking", Flags: []string{"network", "networks", "publish", "unpublish"}},
	{Title: "Cloud-init", Flags: []string{"cloud-init", "user", "ssh-key", "password-hash", "user-data", "network-config", "share"}},
	{
		Title: "Boot and firmware",
		Flags: []string{"boot", "boot-from", "boot-url", "firmware", "secure-boot", "tpm", "kernel", "initrd", "cmdline"},
	},
	{Title: "Architecture and hypervisor", Flags: []string{"arch", "hypervisor", "xen-mode"}},
	{Title: "Virtual hardware", Flags: []string{
		"hardware", "chipset", "disk-bus", "iothreads", "nic", "screen", "pointer", "keyboard", "clock",
		"watchdog", "hyper-v", "system-uuid", "machine-version", "host-device",
	}},
	{Title: "Resource limits", Flags: []string{"cpu-cap", "cpu-weight", "disk-iops", "disk-rate", "network-rate"}},
	{
		Title: "Placement and failover",
		Flags: []string{"on", "on-label", "affinity", "anti-affinity", "priority", "pin", "may-move", "on-failure"},
	},
	{Title: "Checkpoints", Flags: []string{"checkpoint-interval", "keep"}},
	{
		Title: "Lifecycle and labels",
		Flags: []string{
			"stopped", "template", "start-order", "start-delay", "stop-timeout", "deletion-protection", "label",
		},
	},
}

// runFlagGroups are the flag headings in the help of `argon machine run`. That command needs its
// own headings because its --user flag does not belong under cloud-init.
var runFlagGroups = append([]command.FlagGroup{
	{Title: "Container", Flags: []string{"image", "pull", "entrypoint", "user", "workdir", "env", "env-file", "env-secret", "secret"}},
}, flagGroups...)
