package cli

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/absorb"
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

// shell runs sh on the host.
func (f *absorbFlags) shell() []string {
	words := append(strings.Fields(f.command), f.host)
	if f.sudo {
		words = append(words, "sudo")
	}
	return append(words, "sh", "-s")
}

// taken is a disk of the host with the volume that becomes the same.
type taken struct {
	disk, volume string
	about        absorb.About
}

// absorb copies what has changed since the last copy, and makes the machine after the last one.
func (a *app) absorb(ctx context.Context, c *client.Client, req *argonv1.CreateMachineRequest, f *absorbFlags) (*argonv1.MachineView, error) {
	host := absorb.Host{Shell: f.shell()}
	var all []taken
	for i, disk := range f.disks {
		about, err := host.Look(ctx, disk)
		if err != nil {
			return nil, fmt.Errorf("machine import: host %s: %w", f.host, err)
		}
		one := taken{disk, req.GetName(), about}
		if i > 0 {
			one.volume = fmt.Sprintf("%s-%d", req.GetName(), i+1)
		}
		if err := volumeFor(ctx, c, one, req.GetReplicas()); err != nil {
			return nil, err
		}
		all = append(all, one)
	}
	stopped := time.Now()
	if f.last && f.stop != "" {
		if err := host.Do(ctx, f.stop); err != nil {
			return nil, fmt.Errorf("machine import: %w", err)
		}
	}
	var took time.Duration
	for _, one := range all {
		p, err := a.absorbDisk(ctx, c, host, one)
		if err != nil {
			return nil, fmt.Errorf("machine import: host %s: %w", f.host, err)
		}
		took += p.Took
		fmt.Fprintf(a.err, "%s: %s of %s had changed\n", one.disk, formatBytes(uint64(p.Copied)), formatBytes(uint64(p.Size)))
	}
	if !f.last {
		fmt.Fprintf(a.err, "copied in %s; begin again to copy what changes from now on. With --last the host has to\nstand still for about as long, and machine %s is made.\n", took.Round(time.Second), req.GetName())
		return nil, nil
	}
	fmt.Fprintf(a.err, "the host has stood still for %s: leave it off\n", time.Since(stopped).Round(time.Second))
	return absorbed(ctx, c, req, all)
}

// absorbedLabel marks a volume that a host is copied to, with its name: no other one is written to.
const absorbedLabel = "absorbed"

// volumeFor makes the volume, if there was no copy before. It has whole MiB, and so may be a little larger.
func volumeFor(ctx context.Context, c *client.Client, one taken, replicas uint32) error {
	const mib = 1 << 20
	size := (uint64(one.about.Size) + mib - 1) / mib * mib
	res, err := client.Call(ctx, c.Volumes.GetVolume, &argonv1.GetVolumeRequest{Name: one.volume})
	switch {
	case connect.CodeOf(err) == connect.CodeNotFound:
		_, err := client.Call(ctx, c.Volumes.CreateVolume, &argonv1.CreateVolumeRequest{Name: one.volume, SizeBytes: size, Replicas: replicas, Labels: map[string]string{absorbedLabel: one.volume}})
		return err
	case err != nil:
		return err
	case res.GetVolume().GetVolume().GetMeta().GetLabels()[absorbedLabel] != one.volume:
		return fmt.Errorf("machine import: volume %s is no earlier copy of a host, and would be overwritten: choose another name", one.volume)
	case res.GetVolume().GetVolume().GetSizeBytes() != size:
		return fmt.Errorf("machine import: disk %s has %s, and volume %s, to which it was copied, %s: choose another name, or remove that volume",
			one.disk, formatBytes(uint64(one.about.Size)), one.volume, formatBytes(res.GetVolume().GetVolume().GetSizeBytes()))
	}
	return nil
}

// absorbDisk copies to a volume that is attached here meanwhile.
func (a *app) absorbDisk(ctx context.Context, c *client.Client, host absorb.Host, one taken) (absorb.Pass, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.Volumes.ConnectVolume(ctx, connect.NewRequest(&argonv1.ConnectVolumeRequest{Name: one.volume}))
	if err != nil {
		return absorb.Pass{}, err
	}
	defer stream.Close()
	var uri *url.URL
	for uri == nil && stream.Receive() {
		if text := stream.Msg().GetUri(); text != "" {
			if uri, err = url.Parse(text); err != nil {
				return absorb.Pass{}, err
			}
		}
	}
	if uri == nil {
		return absorb.Pass{}, errors.Join(fmt.Errorf("volume %s can't be attached", one.volume), stream.Err())
	}
	volume, err := nbdclient.Dial(ctx, uri.Query().Get("socket"), nbdclient.Options{Export: strings.TrimPrefix(uri.Path, "/")})
	if err != nil {
		return absorb.Pass{}, fmt.Errorf("reach volume %s: run this on the server that is asked: %w", one.volume, err)
	}
	bar := &phaseBar{app: a}
	p, err := host.Copy(ctx, one.disk, one.about, volume, func(what string, done, total int64) { bar.show(what+" "+one.disk, uint64(done), uint64(total)) })
	bar.finish()
	return p, errors.Join(err, volume.Close())
}

// absorbed makes the machine, stopped, with the first card that the host has.
func absorbed(ctx context.Context, c *client.Client, req *argonv1.CreateMachineRequest, all []taken) (*argonv1.MachineView, error) {
	for _, one := range all {
		req.Spec.VolumeIds = append(req.Spec.VolumeIds, one.volume)
	}
	if macs := all[0].about.MACs; len(macs) > 0 && len(req.GetSpec().GetNetworks()) == 0 {
		card := &argonv1.NetworkInterface{Mac: macs[0]}
		usual, err := client.Call(ctx, c.Networks.GetNetwork, &argonv1.GetNetworkRequest{Name: "default"})
		if err == nil {
			card.NetworkId = usual.GetNetwork().GetNetwork().GetMeta().GetName()
		} else if connect.CodeOf(err) != connect.CodeNotFound {
			return nil, err
		}
		req.Spec.Networks = []*argonv1.NetworkInterface{card}
	}
	if m := req.GetSpec().GetModel(); m.GetProfile() == "" {
		req.Spec.Model.Profile = all[0].about.Profile(all[0].disk)
	}
	req.Replicas = 0 // its volumes have theirs
	res, err := client.Call(ctx, c.Machines.CreateMachine, req)
	return res.GetMachine(), err
}
