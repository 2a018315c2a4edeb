package backup

import (
	"bytes"
	"cmp"
	"fmt"
	strings "strings"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// The help texts of --target.
const (
	onlyTarget = "use the backup target `NAME` (default: the only target)"
	allTargets = "search only the backup target `NAME` (default: all targets)"
)

func addTarget(sess *session.Session, cmd *cobra.Command, to *string, usage string) {
	cmd.Flags().StringVar(to, "target", "", usage)
	completion.Flag(sess, cmd, "target", completion.Names[target])
}

func addBandwidth(cmd *cobra.Command, to *uint64, zeroMeans string) {
	cmd.Flags().Var((*cliflag.ByteSize)(to), "bandwidth", "bytes per second that each backup may read, such as 50M; 0 means "+zeroMeans)
}

// optional returns the argument that command.TakesOptional accepted, or "".
func optional(args []string) string { return cmp.Or(args...) }

// readText returns the content of the file that a flag names, or "" if path is empty.
func readText(flag, path string) (string, error) {
	data, err := cliflag.ReadSmallFile(flag, path)
	if err == nil && path != "" && len(bytes.TrimSpace(data)) == 0 {
		return "", fmt.Errorf("%s %s is empty", flag, path)
	}
	return string(data), err
}

// locationFlags holds the flags that are needed, besides the URL, to reach a repository.
type locationFlags struct {
	endpoint, region, caFile, hostKey, asOf, credentialsFile string
}

func (l *locationFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&l.credentialsFile, "credentials-file", "",
		"read the credentials from `FILE`: ACCESS_KEY:SECRET_KEY for S3, or a private key or password for SFTP")
	f.StringVar(&l.endpoint, "endpoint", "", "`URL` of the S3 server (default: Amazon S3)")
	f.StringVar(&l.region, "region", "", "`REGION` of the S3 bucket")
	f.StringVar(&l.caFile, "ca-file", "", "verify the S3 server with the PEM certificates in `FILE` instead of the system's")
	f.StringVar(&l.hostKey, "host-key", "", "SHA256 `FINGERPRINT` of the SFTP server's host key, as ssh-keygen -l prints it")
	f.StringVar(&l.asOf, "as-of", "", "open a versioned S3 bucket read-only, as it was at this `TIME`, such as 48h or \"2026-11-26 00:07\"")
	completion.Files(cmd, "credentials-file", "ca-file")
}

// read stores the flags in spec and returns the credentials.
func (l *locationFlags) read(spec *argonv1.BackupTargetSpec, now time.Time) (credentials string, err error) {
	spec.Endpoint, spec.Region, spec.HostKey = l.endpoint, l.region, l.hostKey
	if l.asOf != "" {
		var asOf cliflag.Time
		if err := asOf.Set(l.asOf); err != nil {
			return "", &command.UsageError{Text: "--as-of: " + err.Error()}
		}
		spec.AsOf = asOf.At(now).AsTime().Format(time.RFC3339Nano)
	}
	if spec.CaPem, err = readText("--ca-file", l.caFile); err != nil {
		return "", err
	}
	credentials, err = readText("--credentials-file", l.credentialsFile)
	return strings.TrimRight(credentials, "\r\n"), err
}
