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
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/image/bootcheck"
	"github.com/argon-cluster/argon/internal/image/p2v"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

// This file: `argon machine import NAME --ssh HOST`, which makes a machine of a host that runs.

// absorbFlags say which host, and whether this is the last copy.
type absorbFlags struct {
	host, command, stop string
	disks               []string
	sudo, last          bool
}

func (f *absorbFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.host, "ssh", "", "copy the disks of this `HOST`, which runs, such as root@old; run this on a server")
	flags.StringVar(&f.command, "ssh-command", "ssh", "how it is reached, such as 'ssh -p 2222'")
	flags.StringArrayVar(&f.disks, "disk", []string{"/dev/sda"}, "a disk of that host; repeated, the first one boots")
	flags.BoolVar(&f.sudo, "sudo", false, "read them with sudo there")
	flags.BoolVar(&f.last, "last", false, "this is the last copy: make the machine")
	flags.StringVar(&f.stop, "stop", "", "before the last copy, run this `COMMAND` there, so that nothing writes any more")
}

// reach is the host, with how sh is run there.
func (f *absorbFlags) reach() p2v.Host {
	words := append(strings.Fields(f.command), f.host)
	if f.sudo {
		words = append(words, "sudo")
	}
	return p2v.Host{Shell: append(words, "sh", "-s")}
}

// taken is a disk of the host with the volume that becomes the same, which is attached here at uri.
type taken struct {
	disk, volume, uri string
	about             p2v.About
}

// absorb copies what has changed since the last copy, and makes the machine after the last one.
func absorb(ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.CreateMachineRequest, f *absorbFlags) (*argonv1.MachineView, error) {
	if _, err := client.Call(ctx, c.Machines.GetMachine, &argonv1.GetMachineRequest{Name: req.GetName()}); err == nil {
		return nil, fmt.Errorf("machine import: there is a machine %s already: choose another name", req.GetName())
	}
	attached, detach := context.WithCancel(ctx)
	defer detach()
	all, err := takeDisks(attached, c, req, f)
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
	sess.Warn(bootcheck.Check(ctx, req.GetName(), hardware.Bus(s.GetModel()), uris))
	detach()
	if err := awaitDetached(ctx, c, s.GetVolumeIds()); err != nil || !f.last {
		return nil, err
	}
	req.Replicas = 0 // its volumes have theirs
	res, err := client.Call(ctx, c.Machines.CreateMachine, req)
	return res.GetMachine(), err
}

// takeDisks looks at the host's disks, and has their volumes attached until ctx ends.
func takeDisks(ctx context.Context, c *client.Client, req *argonv1.CreateMachineRequest, f *absorbFlags) (all []taken, err error) {
	for i, disk := range f.disks {
		one := taken{disk: disk, volume: req.GetName()}
		if i > 0 {
			one.volume = fmt.Sprintf("%s-%d", req.GetName(), i+1)
		}
		if one.about, err = f.reach().Look(ctx, disk); err != nil {
			return nil, fmt.Errorf("machine import: host %s: %w", f.host, err)
		}
		if err := volumeFor(ctx, c, one, req); err != nil {
			return nil, err
		}
		if err := awaitDetached(ctx, c, []string{one.volume}); err != nil {
			return nil, err
		}
		stream, err := c.Volumes.ConnectVolume(ctx, connect.NewRequest(&argonv1.ConnectVolumeRequest{Name: one.volume}))
		if err != nil {
			return nil, err
		}
		if !stream.Receive() {
			return nil, cmp.Or(stream.Err(), fmt.Errorf("machine import: volume %s can't be attached", one.volume))
		}
		one.uri = stream.Msg().GetUri()
		context.AfterFunc(ctx, func() { _ = stream.Close() })
		all = append(all, one)
	}
	return all, nil
}

// awaitDetached gives a server some time to let go of volumes. If it does not, the next call says so.
func awaitDetached(ctx context.Context, c *client.Client, volumes []string) error {
	for end := time.Now().Add(30 * time.Second); len(volumes) > 0 && time.Now().Before(end); {
		res, err := client.Call(ctx, c.Volumes.GetVolume, &argonv1.GetVolumeRequest{Name: volumes[0]})
		if err != nil {
			return err
		}
		if res.GetVolume().GetVolume().GetAttachment() == nil {
			volumes = volumes[1:]
		} else if err := backoff.Sleep(ctx, 50*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// copyHost copies all disks once, and says how long the host has stood still, or will have to.
func copyHost(ctx context.Context, sess *session.Session, f *absorbFlags, all []taken) error {
	began := time.Now()
	if f.last && f.stop != "" {
		if err := f.reach().Do(ctx, f.stop); err != nil {
			return err
		}
	}
	var compared time.Duration
	for _, one := range all {
		p, err := copyDisk(ctx, sess, f.reach(), one)
		if err != nil {
			return err
		}
		compared += p.Compared
		fmt.Fprintf(sess.Err, "%s: %s of %s had changed\n", one.disk, output.Bytes(uint64(p.Copied)), output.Bytes(uint64(p.Size)))
	}
	if took := time.Since(began).Round(time.Second); f.last {
		fmt.Fprintf(sess.Err, "the host has stood still for %s: leave it off\n", took)
	} else {
		fmt.Fprintf(sess.Err, "copied in %s; run this again to copy what changes from now on.\nWith --last the host stands still for %s to %[1]s, and the machine is made.\n", took, compared.Round(time.Second))
	}
	return nil
}

// absorbedLabel marks a volume that a host is copied to, with its name: no other one is written to.
const absorbedLabel = "absorbed"

// volumeFor makes the volume, if there was no copy before. It has whole MiB, and so may be a little larger.
func volumeFor(ctx context.Context, c *client.Client, one taken, req *argonv1.CreateMachineRequest) error {
	const mib = 1 << 20
	size := (uint64(one.about.Size) + mib - 1) / mib * mib
	res, err := client.Call(ctx, c.Volumes.GetVolume, &argonv1.GetVolumeRequest{Name: one.volume})
	switch {
	case connect.CodeOf(err) == connect.CodeNotFound:
		_, err := client.Call(ctx, c.Volumes.CreateVolume, &argonv1.CreateVolumeRequest{
			Name: one.volume, SizeBytes: size, Replicas: req.GetReplicas(), Storage: req.GetStorage(), Labels: map[string]string{absorbedLabel: one.volume},
		})
		return err
	case err != nil:
		return err
	case res.GetVolume().GetVolume().GetMeta().GetLabels()[absorbedLabel] != one.volume:
		return fmt.Errorf("machine import: volume %s is no earlier copy of a host, and would be overwritten: choose another name", one.volume)
	case res.GetVolume().GetVolume().GetSizeBytes() != size:
		return fmt.Errorf("machine import: disk %s has %s, and volume %s, to which it was copied, %s: choose another name, or remove that volume",
			one.disk, output.Bytes(uint64(one.about.Size)), one.volume, output.Bytes(res.GetVolume().GetVolume().GetSizeBytes()))
	}
	return nil
}

func copyDisk(ctx context.Context, sess *session.Session, host p2v.Host, one taken) (p2v.Pass, error) {
	volume, err := nbdclient.DialURI(ctx, one.uri)
	if err != nil {
		return p2v.Pass{}, fmt.Errorf("reach volume %s: run this on the server that is asked: %w", one.volume, err)
	}
	bar := &transfer.PhaseBar{Sess: sess}
	p, err := host.Copy(ctx, one.disk, one.about, volume, func(what string, done, total int64) { bar.Show(what+" "+one.disk, uint64(done), uint64(total)) })
	bar.Finish()
	return p, errors.Join(err, volume.Close())
}
