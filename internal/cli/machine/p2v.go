package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/image/bootcheck"
	"github.com/argon-cluster/argon/internal/image/p2v"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

// This file implements `argon machine import NAME --ssh HOST`, which converts a running host to a
// machine (P2V).

// p2vFlags holds the flags of a P2V import, which select the source host and say whether this is
// the final copy pass.
type p2vFlags struct {
	host, command, stop string
	disks               []string
	sudo, last          bool
}

func (f *p2vFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.host, "ssh", "",
		"copy the disks of a running `HOST` over SSH, such as root@old; the command must run on a cluster server")
	flags.StringVar(&f.command, "ssh-command", "ssh", "SSH command for reaching the source host, such as 'ssh -p 2222'")
	flags.StringArrayVar(&f.disks, "disk", []string{"/dev/sda"}, "disk of the source host (repeatable; the first is the boot disk)")
	flags.BoolVar(&f.sudo, "sudo", false, "use sudo to read the source host's disks")
	flags.BoolVar(&f.last, "last", false, "with --ssh, make the final copy of the source host's disks and create the machine")
	flags.StringVar(&f.stop, "stop", "", "`COMMAND` to run on the source host before the final copy, to stop all writes")
}

// check rejects the flags that have no effect without --ssh.
func (f *p2vFlags) check(cmd *cobra.Command) error {
	for _, name := range []string{"ssh-command", "disk", "sudo", "last", "stop"} {
		if f.host == "" && cmd.Flags().Changed(name) {
			return command.Usagef(cmd, "--%s applies only to the import of a running host with --ssh", name)
		}
	}
	return nil
}

// sourceHost returns the host to import, including the command that starts a shell on it.
func (f *p2vFlags) sourceHost() p2v.Host {
	words := append(strings.Fields(f.command), f.host)
	if f.sudo {
		words = append(words, "sudo")
	}
	return p2v.Host{Shell: append(words, "sh", "-s")}
}

// p2vDisk pairs a disk of the host being imported with the volume to which it is copied. The volume
// is attached locally at the address in the uri field.
type p2vDisk struct {
	disk, volume, uri string
	about             p2v.HostInfo
}

// importHost runs one pass of a P2V import, which copies the disk data that changed since the
// previous pass. After the final pass, it creates the machine.
func importHost(
	ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.Machine, f *p2vFlags,
) (*argonv1.Machine, error) {
	if _, err := client.Get[*argonv1.Machine](ctx, c, req.GetMeta().GetName()); err == nil {
		return nil, fmt.Errorf("machine import: machine %s already exists: choose another name", req.GetMeta().GetName())
	}
	attached, detach := context.WithCancel(ctx)
	defer detach()
	all, err := prepareDisks(attached, c, req, f)
	if err != nil {
		return nil, err
	}
	s, about := req.GetSpec(), all[0].about
	s.Model.Profile = cmp.Or(s.GetModel().GetProfile(), about.Profile(all[0].disk))
	if about.UEFI {
		s.Firmware = cmp.Or(s.GetFirmware(), argonv1.Firmware_FIRMWARE_UEFI)
	}
	if err := keepNICs(ctx, sess, c, s, about.NICs); err != nil {
		return nil, err
	}
	if err := copyHost(ctx, sess, f, all); err != nil {
		return nil, fmt.Errorf("machine import: host %s: %w", f.host, err)
	}
	var uris []string
	for _, one := range all {
		s.VolumeIds, uris = append(s.VolumeIds, one.volume), append(uris, one.uri)
	}
	for _, h := range bootcheck.NewChecker().Check(ctx, req.GetMeta().GetName(), hardware.Bus(s.GetModel()), uris) {
		sess.Warn([]string{command.RenderHint(h)})
	}
	detach()
	if err := awaitDetached(ctx, c, s.GetVolumeIds()); err != nil || !f.last {
		return nil, err
	}
	req.Spec.Replicas = 0 // the volumes already have their replica count
	res, err := c.Resources.CreateResource(ctx, client.CreateRequest(req))
	return res.GetResource().GetMachine(), err
}

// prepareDisks inspects the host's disks and keeps their target volumes attached until ctx is done.
func prepareDisks(ctx context.Context, c *client.Client, req *argonv1.Machine, f *p2vFlags) (all []p2vDisk, err error) {
	for i, disk := range f.disks {
		one := p2vDisk{disk: disk, volume: req.GetMeta().GetName()}
		if i > 0 {
			one.volume = fmt.Sprintf("%s-%d", req.GetMeta().GetName(), i+1)
		}
		if one.about, err = f.sourceHost().Inspect(ctx, disk); err != nil {
			return nil, fmt.Errorf("machine import: host %s: %w", f.host, err)
		}
		if err := ensureVolume(ctx, c, one, req); err != nil {
			return nil, err
		}
		if err := awaitDetached(ctx, c, []string{one.volume}); err != nil {
			return nil, err
		}
		stream, err := c.Volumes.ConnectVolume(ctx, &argonv1.ConnectVolumeRequest{Name: one.volume})
		if err != nil {
			return nil, err
		}
		if !stream.Receive() {
			return nil, cmp.Or(stream.Err(), fmt.Errorf("machine import: cannot attach volume %s", one.volume))
		}
		one.uri = stream.Msg().GetUri()
		context.AfterFunc(ctx, func() { _ = stream.Close() })
		all = append(all, one)
	}
	return all, nil
}

// awaitDetached waits up to 30 seconds for volumes to be detached. A timeout is not an error here,
// because the caller's next API call will report any volume that is still attached.
func awaitDetached(ctx context.Context, c *client.Client, volumes []string) error {
	for end := time.Now().Add(30 * time.Second); len(volumes) > 0 && time.Now().Before(end); {
		res, err := client.Get[*argonv1.Volume](ctx, c, volumes[0])
		if err != nil {
			return err
		}
		if res.GetStatus().GetAttachment() == nil {
			volumes = volumes[1:]
		} else if err := backoff.Sleep(ctx, 50*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// copyHost runs one copy pass over all disks of the host being imported. It then prints the host's
// actual or expected downtime.
func copyHost(ctx context.Context, sess *session.Session, f *p2vFlags, all []p2vDisk) error {
	began := time.Now()
	if f.last && f.stop != "" {
		if err := f.sourceHost().Do(ctx, f.stop); err != nil {
			return err
		}
	}
	var compared time.Duration
	for _, one := range all {
		p, err := copyDisk(ctx, sess, f.sourceHost(), one)
		if err != nil {
			return err
		}
		compared += p.Compared
		fmt.Fprintf(sess.Err, "%s: %s of %s changed\n", one.disk, output.Bytes(uint64(p.Copied)), output.Bytes(uint64(p.Size)))
	}
	if took := time.Since(began).Round(time.Second); f.last {
		fmt.Fprintf(sess.Err, "host downtime was %s; keep the host off\n", took)
	} else {
		fmt.Fprintf(sess.Err, "copied in %s; run this again to copy further changes.\n"+
			"With --last, expect a downtime of %s to %[1]s before the machine is created.\n",
			took, compared.Round(time.Second))
	}
	return nil
}

// p2vLabel is the label that marks the target volume of a P2V import. Its value is the volume's
// name. The import overwrites an existing volume only if it has this label.
const p2vLabel = "absorbed"

// ensureVolume creates the volume to which a disk is copied, unless an earlier pass of the P2V
// import has created it. The volume's size is rounded up to whole MiB.
func ensureVolume(ctx context.Context, c *client.Client, one p2vDisk, req *argonv1.Machine) error {
	const mib = 1 << 20
	size := (uint64(one.about.Size) + mib - 1) / mib * mib
	res, err := client.Get[*argonv1.Volume](ctx, c, one.volume)
	switch {
	case connect.CodeOf(err) == connect.CodeNotFound:
		_, err := c.Resources.CreateResource(ctx, client.CreateRequest(&argonv1.Volume{
			Meta: &argonv1.Meta{Name: one.volume, Labels: map[string]string{p2vLabel: one.volume}},
			Spec: &argonv1.VolumeSpec{SizeBytes: size, Replicas: req.GetSpec().GetReplicas(), Storage: req.GetSpec().GetStorage()},
		}))

		return err
	case err != nil:
		return err
	case res.GetMeta().GetLabels()[p2vLabel] != one.volume:
		return fmt.Errorf("machine import: volume %s exists and is not from an earlier copy of a host (--ssh import): choose another name",
			one.volume)
	case res.GetStatus().GetSizeBytes() != size:
		return fmt.Errorf("machine import: disk %s has size %s, but its earlier copy in volume %s has size %s: "+
			"choose another name, or remove that volume",
			one.disk, output.Bytes(uint64(one.about.Size)), one.volume, output.Bytes(res.GetStatus().GetSizeBytes()))
	}
	return nil
}

func copyDisk(ctx context.Context, sess *session.Session, host p2v.Host, one p2vDisk) (p2v.Pass, error) {
	volume, err := nbdclient.DialURI(ctx, one.uri)
	if err != nil {
		return p2v.Pass{}, fmt.Errorf("connect to volume %s (run this on the server that the CLI is connected to): %w", one.volume, err)
	}
	bar := &transfer.PhaseBar{Sess: sess}
	p, err := host.Copy(ctx, one.disk, one.about, volume, func(what string, done, total int64) {
		bar.Show(what+" "+one.disk, uint64(done), uint64(total))
	})
	bar.Finish()
	return p, errors.Join(err, volume.Close())
}
