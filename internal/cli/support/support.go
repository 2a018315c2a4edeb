package support

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/google/renameio/v2"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/redact"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
	"github.com/argon-cluster/argon/internal/daemon"
	"github.com/argon-cluster/argon/internal/host/logfile"
)

// supportSilence is how long a server may send nothing before it is passed over.
const supportSilence = 20 * time.Second

// NewCommand returns the "argon support" command.
func NewCommand(sess *session.Session) *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use:   "support",
		Short: "Gather what helps to find a fault in one file",
		Long: `Gathers in one file what helps others to find a fault: of each server that
answers its log, version, metrics, and what its daemon does and keeps in memory;
and the cluster's records and last events. What is missing, and why, is in its
README.

It contains no secrets, keys, tokens, environment values, command arguments,
cloud-init data, URL passwords, or contents of disks and memory. It does contain
the names, labels and addresses of servers, machines and volumes: review it
before you share it. If the local server does not answer, its log is read from
its directory.`,
		Example: "  argon support\n  argon support -o fault.tar.gz\n  argon --server 10.0.0.2 support",
		Args:    command.NoArgs,
	}
	cmd.Flags().StringVarP(&file, "output", "o", "", "write to `FILE` (default argon-support-TIME.tar.gz here)")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		name := "argon-support-" + sess.Now().UTC().Format("20060102-150405")
		file = cmp.Or(file, name+".tar.gz")
		out, err := renameio.NewPendingFile(file, renameio.WithPermissions(0o600))
		if err != nil {
			return fmt.Errorf("support: %w", err)
		}
		defer out.Cleanup()
		s := &supportFile{gzip: gzip.NewWriter(out), dir: name, now: sess.Now()}
		s.tar = tar.NewWriter(s.gzip)
		err = errors.Join(gather(ctx, sess, c, s), ctx.Err())
		if err == nil {
			err = s.close()
		}
		size, seekErr := out.Seek(0, io.SeekCurrent)
		if err = errors.Join(err, seekErr); err == nil {
			err = out.CloseAtomicallyReplace()
		}
		if err != nil {
			return fmt.Errorf("support: %w", err)
		}
		for _, m := range s.missing {
			fmt.Fprintln(sess.Err, "missing: "+m)
		}
		transfer.PrintWritten(sess, file, uint64(size))
		return nil
	})
	return cmd
}

// gather asks all servers, by the one that c talks to. Its error is about writing.
func gather(ctx context.Context, sess *session.Session, c *client.Client, s *supportFile) error {
	line := sess.StartProgress("asking for the cluster's state")
	defer line.Stop()
	status, err := client.Call(ctx, c.Cluster.Status, &argonv1.StatusRequest{})
	if err != nil {
		s.miss("the cluster's state", err)
		return gatherStopped(ctx, sess, err, s)
	}
	text, err := protojson.MarshalOptions{Multiline: true}.Marshal(redact.Message(status))
	if err != nil {
		return err
	}
	if err := s.add("status.json", text); err != nil {
		return err
	}
	asked := cmp.Or(status.GetServer().GetMeta().GetName(), "this-server")
	line.Set("server " + asked)
	if err := s.server(ctx, c, asked, &argonv1.DiagnoseRequest{Records: true}, line); err != nil {
		return err
	}
	for _, v := range status.GetServers() {
		name := v.GetServer().GetMeta().GetName()
		if name == asked {
			continue
		}
		if err := s.server(ctx, c, name, &argonv1.DiagnoseRequest{Server: name}, line); err != nil {
			return err
		}
	}
	return nil
}

// gatherStopped reads what the local server has left in its directory, if that is what
// does not answer.
func gatherStopped(ctx context.Context, sess *session.Session, why error, s *supportFile) error {
	var unreachable *client.UnreachableError
	if !errors.As(why, &unreachable) || !unreachable.Local {
		return why
	}
	var log bytes.Buffer
	err := logfile.Read(ctx, daemon.LogDir(sess.Dir), logfile.Query{}, func(line string) error {
		log.WriteString(line + "\n")
		return nil
	})
	if err == nil && log.Len() == 0 {
		err = errors.New("there is none in " + daemon.LogDir(sess.Dir))
	}
	if err != nil {
		return fmt.Errorf("%w; nor can its log be read: %w", why, err)
	}
	return s.add("servers/this-server/argon.log", logfile.WithoutKeys(log.Bytes()))
}

// supportFile is the file in the making.
type supportFile struct {
	gzip    *gzip.Writer
	tar     *tar.Writer
	dir     string
	now     time.Time
	missing []string
}

func (s *supportFile) miss(what string, why error) {
	s.missing = append(s.missing, what+": "+string(logfile.WithoutKeys([]byte(command.DescribeError(why)))))
}

func (s *supportFile) add(name string, data []byte) error {
	err := s.tar.WriteHeader(&tar.Header{Name: path.Join(s.dir, name), Mode: 0o600, Size: int64(len(data)), ModTime: s.now})
	if err != nil {
		return err
	}
	_, err = s.tar.Write(data)
	return err
}

// server adds what a server tells. Its error is about writing: what the server does
// not tell is missing.
func (s *supportFile) server(ctx context.Context, c *client.Client, name string, req *argonv1.DiagnoseRequest, line *output.Progress) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silent := time.AfterFunc(supportSilence, func() { cancel(fmt.Errorf("it has sent nothing for %v", supportSilence)) })
	defer silent.Stop()
	stream, err := c.Servers.Diagnose(ctx, connect.NewRequest(req))
	if err != nil {
		s.miss("server "+name, err)
		return nil
	}
	defer stream.Close()
	var file string
	var data []byte
	end := func() error {
		if file == "" {
			return nil
		}
		return s.add(placeOf(name, file), data)
	}
	for stream.Receive() {
		silent.Reset(supportSilence)
		m := stream.Msg()
		if m.GetFile() != file {
			if err := end(); err != nil {
				return err
			}
			file, data = m.GetFile(), nil
			line.Set("server " + name + ": " + file)
		}
		data = append(data, m.GetData()...)
		if m.GetProblem() != "" {
			s.miss(placeOf(name, file), errors.New(m.GetProblem()))
		}
	}
	if err := stream.Err(); err != nil {
		if cause := context.Cause(ctx); cause != nil {
			err = cause
		}
		s.miss("server "+name, err)
	}
	return end()
}

// placeOf is where a server's file goes. The records are the cluster's. A server's
// word does not lead out of the directory.
func placeOf(server, file string) string {
	file = strings.TrimPrefix(path.Clean("/"+file), "/")
	if strings.HasPrefix(file, "records/") {
		return file
	}
	return path.Join("servers", server, file)
}

const supportReadme = `What %s gathered at %s.

status.json            what "argon status" says
records/               the cluster's records, one JSON object a line, without secrets
servers/NAME/          of each server:
  about.json           versions, and how the daemon was started
  argon.log            what the daemon and the guard logged
  metrics.txt          as Prometheus reads them
  goroutines.txt       what the daemon was doing
  heap.pprof           what it keeps in memory: go tool pprof heap.pprof

Missing: %s
`

func (s *supportFile) close() error {
	missing := "nothing"
	if len(s.missing) > 0 {
		missing = "\n  " + strings.Join(s.missing, "\n  ")
	}
	text := fmt.Sprintf(supportReadme, "`argon support`", s.now.UTC().Format(time.RFC3339), missing)
	return errors.Join(s.add("README", []byte(text)), s.tar.Close(), s.gzip.Close())
}
