package command

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// This file suggests argon's equivalents for commands and flags from other tools.

// hint maps command names that other tools use to the argon commands to suggest instead.
type hint struct {
	words []string
	// commands lists the commands that may be suggested. Each path is relative either to the root
	// command or to the command under which the user typed the unknown word. The first command that
	// exists is suggested.
	commands []string
	// fallback is the advice to print if none of the suggested commands exists.
	fallback string
}

// verbs holds the "did you mean" hints for unknown subcommands. A suggestion is first looked up in
// the command group that the user typed. It is then looked up under `argon machine`, because most
// users mean a machine command.
var verbs = []hint{
	{words: []string{"ps", "dir"}, commands: []string{"ls"}},
	{words: []string{"info", "describe", "get", "inspect", "view", "dominfo"}, commands: []string{"show"}},
	{words: []string{"new", "add", "make", "define"}, commands: []string{"create"}},
	{words: []string{"launch", "run", "spawn"}, commands: []string{"create"}},
	{words: []string{"edit", "update", "modify", "change", "config", "configure", "resize"}, commands: []string{"resize", "set"}},
	{words: []string{"del", "destroy", "purge", "erase", "undefine"}, commands: []string{"rm"}},
	{words: []string{"boot", "up", "unpause"}, commands: []string{"start"}},
	{words: []string{"shutdown", "poweroff", "halt", "kill", "down"}, commands: []string{"stop"}},
	{
		words: []string{"restart", "reboot"}, commands: []string{"restart"},
		fallback: "use `argon machine stop NAME`, then `argon machine start NAME`",
	},
	{
		words: []string{"reset"}, commands: []string{"reset"},
		fallback: "use `argon machine stop NAME --force`, then `argon machine start NAME`",
	},
	{words: []string{"rename", "mv"}, commands: []string{"rename"}, fallback: "renaming is not supported"},
	{words: []string{"copy", "cp", "clone"}, commands: []string{"clone"}},
	{words: []string{"cloudinit", "first-boot"}, commands: []string{"cloud-init"}},
	{words: []string{"move", "relocate"}, commands: []string{"migrate"}},
	{words: []string{"shell", "ssh", "enter", "login", "attach"}, commands: []string{"console", "exec"}},
	{words: []string{"spice", "viewer", "display", "screen"}, commands: []string{"vnc"}},
	{words: []string{"log", "logs"}, commands: []string{"console"}},
	{words: []string{"evacuate", "maintenance", "cordon"}, commands: []string{"server drain", "drain"}},
	{words: []string{"uncordon", "enable"}, commands: []string{"server activate", "activate"}},
}

// nouns holds the hints for unknown top-level commands.
var nouns = []hint{
	{words: []string{"vms", "qm", "domain", "instance", "instances", "guest", "machines"}, commands: []string{"machine"}},
	{words: []string{"apps", "program", "programs", "container", "containers", "service", "deployment"}, commands: []string{"app"}},
	{words: []string{"floating-ips", "fip", "vip", "address", "addresses"}, commands: []string{"floating-ip"}},
	{words: []string{"disk", "disks", "storage", "volumes"}, commands: []string{"volume"}},
	{words: []string{"node", "nodes", "host", "hosts", "member", "servers"}, commands: []string{"server"}},
	{words: []string{"template", "iso", "images"}, commands: []string{"image"}},
	{words: []string{"net", "bridge", "vnet", "networks"}, commands: []string{"network"}},
	{words: []string{"fw", "rule", "rules", "acl", "security-group"}, commands: []string{"firewall"}},
	{words: []string{"shares", "nfs"}, commands: []string{"share"}},
	{words: []string{"snap", "snapshots"}, commands: []string{"snapshot"}},
	{words: []string{"backups", "vzdump"}, commands: []string{"backup"}},
	{words: []string{"restore", "qmrestore"}, commands: []string{"backup restore"}},
	{words: []string{"user", "users", "cert", "clients"}, commands: []string{"client"}},
	{words: []string{"ls", "list", "ps", "top"}, commands: []string{"machine ls"}},
	{words: []string{"log", "journal"}, commands: []string{"logs"}},
	{words: []string{"info", "health"}, commands: []string{"status"}},
	{words: []string{"bootstrap"}, commands: []string{"init"}},
	{words: []string{"update"}, commands: []string{"upgrade"}},
	{words: []string{"daemon", "serve"}, commands: []string{"server"}},
}

// flagHints maps flags of other tools to lists of argon flags. The suggestion is the first flag in
// the list that the current command defines.
var flagHints = []struct{ words, flags []string }{
	{[]string{"json"}, []string{"output json"}},
	{[]string{"yaml"}, []string{"output yaml"}},
	{[]string{"format", "out"}, []string{"output"}},
	{[]string{"ram", "mem", "m"}, []string{"memory"}},
	{[]string{"cpu", "vcpu", "vcpus", "cores", "c"}, []string{"cpus"}},
	{[]string{"size"}, []string{"disk"}},
	{[]string{"port", "ports", "p"}, []string{"publish"}},
	{[]string{"key", "sshkey", "ssh-keys"}, []string{"ssh-key"}},
	{[]string{"cloud-init", "userdata"}, []string{"user-data"}},
	{[]string{"net", "nic"}, []string{"network"}},
	{[]string{"target", "node", "dest", "on"}, []string{"to", "on"}},
	{[]string{"host", "H", "remote"}, []string{"server"}},
	{[]string{"watch", "w", "f"}, []string{"follow", "force"}},
	{[]string{"tail", "lines"}, []string{"limit"}},
	{[]string{"y", "yes", "assume-yes"}, []string{"force"}},
	{[]string{"wait"}, []string{"timeout"}},
	{[]string{"replica", "r"}, []string{"replicas"}},
	{[]string{"copies", "count", "replicas"}, []string{"instances"}},
	{[]string{"from"}, []string{"checkpoint"}},
}

// hintFor returns a suggestion for an unknown subcommand, or "" if there is none.
func hintFor(cmd *cobra.Command, word string) string {
	word = strings.ToLower(word)
	root := cmd.Root()
	if cmd == root {
		if text := hintIn(nouns, word, root); text != "" {
			return text
		}
	}
	at := []*cobra.Command{cmd}
	if machine := findSubcommand(root, "machine"); machine != nil && cmd == root {
		at = append(at, machine)
	}
	for _, parent := range at {
		if c := findSubcommand(parent, word); c != nil {
			return "did you mean `" + c.CommandPath() + "`?"
		}
		if text := hintIn(verbs, word, parent, root); text != "" && (parent.Name() == "machine" || !isFallback(text)) {
			return text
		}
	}
	return ""
}

// isFallback reports whether a hint's text is general advice rather than a "did you mean"
// suggestion. General advice is shown only for machine commands.
func isFallback(text string) bool { return !strings.HasPrefix(text, "did you mean") }

// hintIn looks up an unknown word in one table of hints. It suggests the first of that hint's
// commands that exists.
func hintIn(table []hint, word string, parents ...*cobra.Command) string {
	for _, h := range table {
		if !slices.Contains(h.words, word) {
			continue
		}
		for _, path := range h.commands {
			for _, parent := range parents {
				if c := findSubcommand(parent, path); c != nil && c.HasParent() {
					return "did you mean `" + c.CommandPath() + "`?"
				}
			}
		}
		return h.fallback
	}
	return ""
}

// findSubcommand returns the command at path under cmd, or nil.
func findSubcommand(cmd *cobra.Command, path string) *cobra.Command {
	for _, word := range strings.Fields(path) {
		i := slices.IndexFunc(cmd.Commands(), func(c *cobra.Command) bool { return c.Name() == word || c.HasAlias(word) })
		if i < 0 {
			return nil
		}
		cmd = cmd.Commands()[i]
	}
	return cmd
}

// flagHintFor returns a suggestion for an unknown flag, or "" if there is none.
func flagHintFor(cmd *cobra.Command, name string) string {
	if name == "version" || cmd == cmd.Root() && (name == "v" || name == "V") {
		return "did you mean `argon version`?"
	}
	for _, h := range flagHints {
		if !slices.Contains(h.words, name) {
			continue
		}
		for _, text := range h.flags {
			flag, _, _ := strings.Cut(text, " ")
			if cmd.Flags().Lookup(flag) != nil || cmd.InheritedFlags().Lookup(flag) != nil {
				return "did you mean `--" + text + "`?"
			}
		}
	}
	return ""
}
