// Package externalshare implements "argon external-share", which lets apps mount storage outside the cluster.
package externalshare

import (
	"cmp"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

type share = *argonv1.ExternalShare

// NewCommand returns the "argon external-share" command.
func NewCommand(sess *session.Session) *cobra.Command {
	shares := crud.Commands[share]{Session: sess, Columns: columns, Details: details}
	return command.Group("external-share", "Let apps mount a NAS or a directory of the servers",
		`  argon external-share create media --nfs nas.example.com:/export/media
  argon app run jellyfin --image jellyfin/jellyfin --share external/media:/media,ro`,
		createCommand(shares),
		shares.List(&cobra.Command{Short: "List external shares", Example: "  argon external-share ls"}),
		shares.Show(&cobra.Command{Short: "Show an external share", Example: "  argon external-share show media"}),
		setCommand(shares),
		shares.Remove(&cobra.Command{
			Short: "Remove external shares that no app mounts, and keep their files", Example: "  argon external-share rm media",
		}),
	)
}

func createCommand(shares crud.Commands[share]) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Name an existing NFS export, SMB share or host directory",
		Long: `Names files outside the cluster, so that apps can mount them with
--share external/NAME:PATH. The servers connect to a NAS from their own
addresses. Argon does not replicate, back up or delete the files.`,
		Example: `  argon external-share create media --nfs nas.example.com:/export/media
  argon external-share create scans --smb //nas.example.com/scans --username argon
      --password-file password.txt --option uid=1000
  argon external-share create films --host-path /tank/films --on s1 --grant home`,
	}
	return shares.Create(cmd, addSpecFlags(cmd))
}

func setCommand(shares crud.Commands[share]) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Change an external share or its grants",
		Long: `Changes the given settings. An empty value clears a setting. Running instances
keep their mounts until they restart.`,
		Example: "  argon external-share set media --grant home,video",
	}
	return shares.Set(cmd, addSpecFlags(cmd), specFields, nil)
}

// specFields maps each flag to its field in an ExternalShareSpec.
var specFields = map[string]string{
	"nfs": "nfs", "smb": "smb", "host-path": "host_path", "on": "servers", "option": "options", "username": "username",
	"password-file": "password", "read-only": "read_only", "grant": "projects", "description": "description",
}

func addSpecFlags(cmd *cobra.Command) *argonv1.ExternalShareSpec {
	spec, flags := &argonv1.ExternalShareSpec{}, cmd.Flags()
	flags.StringVar(&spec.Nfs, "nfs", "", "use the NFS export `HOST:/PATH`")
	flags.StringVar(&spec.Smb, "smb", "", "use the SMB share `//HOST/SHARE`")
	flags.StringVar(&spec.HostPath, "host-path", "", "use the directory or the file at `PATH` on the servers")
	flags.StringSliceVar(&spec.Servers, "on", nil, "name a `SERVER` that has the host path (repeatable)")
	flags.StringSliceVar(&spec.Options, "option", nil, "pass `NAME[=VALUE]`, such as vers=3, to the NFS or SMB client (repeatable)")
	flags.StringVar(&spec.Username, "username", "", "log in to the SMB server as `USER` (default: guest access)")
	passwordFile := flags.String("password-file", "", "read the SMB user's password from `FILE`")
	flags.BoolVar(&spec.ReadOnly, "read-only", false, "make every mount read-only")
	flags.StringSliceVar(&spec.Projects, "grant", nil, "let the editors of `PROJECT` mount the files (repeatable)")
	flags.StringVar(&spec.Description, "description", "", "description of the external share")
	completion.Files(cmd, "password-file")
	cmd.PreRunE = func(*cobra.Command, []string) error {
		value, err := cliflag.ReadSmallFile("--password-file", *passwordFile)
		if flags.Changed("password-file") {
			spec.Password = new(strings.TrimRight(string(value), "\r\n"))
		}
		return err
	}
	return spec
}

func list(name string, items func(share) []string) output.Column[share] {
	return output.Text(name, func(v share) string { return strings.Join(items(v), ",") })
}

var columns = []output.Column[share]{
	output.Text("name", func(v share) string { return v.GetMeta().GetName() }),
	output.Text("source", func(v share) string {
		return cmp.Or(v.GetSpec().GetNfs(), v.GetSpec().GetSmb(), v.GetSpec().GetHostPath())
	}),
	output.Text("access", func(v share) string {
		if v.GetSpec().GetReadOnly() {
			return "read-only"
		}
		return "read-write"
	}),
	list("servers", func(v share) []string { return v.GetSpec().GetServers() }),
	list("projects", func(v share) []string { return v.GetSpec().GetProjects() }),
	list("apps", func(v share) []string { return v.GetStatus().GetApps() }),
}

func details(share) []output.Column[share] {
	return []output.Column[share]{
		output.Text("user", func(v share) string { return v.GetSpec().GetUsername() }),
		list("options", func(v share) []string { return v.GetSpec().GetOptions() }),
		output.Text("description", func(v share) string { return v.GetSpec().GetDescription() }),
	}
}
