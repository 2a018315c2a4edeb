package machine

import (
	"cmp"
	"context"
	"encoding/json"
	"net"
	"net/netip"
	"regexp"
	"slices"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/workload"
)

const (
	sshPort     = 22
	localServer = "localhost"
)

func inventoryCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "inventory",
		Short: "Print a dynamic inventory for Ansible",
		Long: `Prints the machines as JSON, in the groups project_NAME, label_KEY_VALUE and
state_STATE. Ansible connects to the port that is published for SSH, or else to
the machine's first address.`,
		Example: `  printf '#!/bin/sh\nexec argon machine inventory -A\n' >inventory; chmod +x inventory
  ansible -i inventory 'label_role_web:&state_running' -m ping`,
		Args: command.Takes(),
	}
	sess.AddAllProjectsFlag(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		machines, err := client.List[*argonv1.Machine](ctx, c, "", nil)
		if err != nil {
			return err
		}
		server, _, _ := net.SplitHostPort(c.LastServer()) // It is empty for the local socket.
		return json.NewEncoder(sess.Out).Encode(inventory(machines, cmp.Or(server, localServer)))
	})
	return cmd
}

var (
	notInGroupName = regexp.MustCompile(`[^A-Za-z0-9]`)
	// safeKey matches the keys of labels that are neither templates nor markers, because Ansible cannot quote a key.
	safeKey = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._/-]*$`)
	// ansibleNames have a meaning in Ansible. A machine with such a name would get the tasks for the operator's own host.
	ansibleNames = []string{"localhost", "all", "ungrouped"}
)

// inventory returns the output of an inventory script. Every server has the published ports, so any one will do. See
// https://docs.ansible.com/ansible/latest/dev_guide/developing_inventory.html.
func inventory(machines []*argonv1.Machine, server string) map[string]any {
	variables, all := map[string]any{}, map[string]any{}
	for _, m := range machines {
		meta := m.GetMeta()
		if m.GetStatus().GetInstanceOf() != nil || m.GetSpec().GetTemplate() {
			continue
		}
		host, project := meta.GetName(), record.ProjectName(meta.GetProject())
		if meta.GetProject() != "" || slices.Contains(ansibleNames, host) {
			host += "." + project
		}
		groups := []string{"project_" + project, "state_" + record.FormatEnum(client.State(m))}
		for key, value := range meta.GetLabels() {
			groups = append(groups, "label_"+key+"_"+value)
		}
		for _, group := range groups {
			group = notInGroupName.ReplaceAllString(group, "_")
			hosts, _ := all[group].([]string)
			all[group] = append(hosts, host)
		}
		variables[host] = hostVariables(m, server)
	}
	all["_meta"] = map[string]any{"hostvars": variables}
	return all
}

func hostVariables(m *argonv1.Machine, server string) map[string]any {
	// Ansible would otherwise run the templates in a tenant's text.
	literal := func(text string) any { return map[string]string{"__ansible_unsafe": text} }
	labels := map[string]any{}
	for key, value := range m.GetMeta().GetLabels() {
		if safeKey.MatchString(key) {
			labels[key] = literal(value)
		}
	}
	variables := map[string]any{
		"argon_name": m.GetMeta().GetName(), "argon_project": record.ProjectName(m.GetMeta().GetProject()), "argon_labels": labels,
	}
	if user := m.GetStatus().GetCloudInit().GetUser(); user != "" {
		variables["ansible_user"] = literal(user)
	}
	if host, port := sshEndpoint(m, server); host != "" {
		variables["ansible_host"], variables["ansible_port"] = host, port
		variables["ansible_ssh_extra_args"] = "-o HostKeyAlias=" + m.GetMeta().GetId() // A guest can report another host's address.
	}
	return variables
}

// sshEndpoint returns an empty host if a machine has no known address.
func sshEndpoint(m *argonv1.Machine, server string) (host string, port uint32) {
	for _, p := range m.GetSpec().GetPorts() {
		a := record.PortAddress(p)
		if p.GetGuestPort() != sshPort || p.GetUdp() || a.IsLoopback() && server != localServer {
			continue
		}
		if a.IsValid() && !a.IsUnspecified() {
			server = a.String()
		}
		return server, p.GetClusterPort()
	}
	for _, text := range workload.Addresses(m) {
		if a, err := netip.ParseAddr(text); err == nil && a.IsGlobalUnicast() && a.Zone() == "" {
			return a.String(), sshPort
		}
	}
	return "", 0
}
