package machines

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/dustin/go-humanize/english"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/images"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

type machineImport = resource.Stream[argonv1.ImportMachineRequest, argonv1.ImportMachineResponse]

// ImportMachine creates volumes from the uploaded files, on servers that the cluster chooses, and a
// machine that uses them. Nothing is recorded until all files have been received and verified. If a
// later step fails or the caller disconnects, the volumes are removed.
func (s Service) ImportMachine(ctx context.Context, stream machineImport) error {
	first, err := stream.Receive()
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	req := first.GetMachine()
	if req == nil || req.GetSpec().GetImage() != "" || len(req.GetSpec().GetVolumeIds()) > 0 {
		return resource.Invalidf("the first message of an import must describe the machine, without an image or volumes")
	}
	req.Spec = cmp.Or(req.GetSpec(), &argonv1.MachineSpec{})
	if err := checkImport(ctx, s.Env, req); err != nil {
		return err
	}
	end, err := s.Env.BeginImport(ctx)
	if err != nil {
		return err
	}
	defer end()
	report := resource.ThrottleProgress(func(g image.Progress) error {
		return stream.Send(&argonv1.ImportMachineResponse{Phase: g.Phase, DoneBytes: uint64(g.Done), TotalBytes: uint64(g.Total)})
	})
	given, err := receiveDisks(ctx, s.Env, stream, req, report)
	defer func() {
		for _, g := range given {
			g.Close()
		}
	}()
	if err != nil {
		return fmt.Errorf("machine %s: %w", req.GetMeta().GetName(), err)
	}
	view, warnings, err := createImportedMachine(ctx, s.Env, req, given, report)
	if err != nil {
		return err
	}
	s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "machine", view.GetMeta().GetId(),
		req.GetMeta().GetName(), "machine-imported", "imported from disk files")
	return stream.Send(&argonv1.ImportMachineResponse{
		Phase: "done", Machine: view, Warnings: resource.Texts(warnings), Hints: resource.Actionable(warnings...),
	})
}

// checkImport validates an import request in advance, so that a bad request fails before the files
// are uploaded.
func checkImport(ctx context.Context, env *resource.Env, req *argonv1.Machine) error {
	st, err := env.CurrentState(ctx)
	if err != nil {
		return err
	}
	if st.Servers.Get(env.ServerID).GetWitness() {
		return resource.Errorf(resource.ReasonUnsuitable, "%s is a witness and has no disks: import on another server",
			resource.Object{Kind: "server", Name: resource.ServerName(st, env.ServerID)})
	}
	if err := resource.CheckName("machine", req.GetMeta().GetName()); err != nil {
		return err
	}
	if err := checkNameFree(st, req.GetMeta().GetName()); err != nil {
		return err
	}
	if v, ok := resource.ByName(&st.Volumes, req.GetMeta().GetName()); ok {
		return volumes.NameConflict(st, v)
	}
	if err := CheckPortsFree(st, req.GetMeta().GetName(), req.GetSpec().GetPorts()); err != nil {
		return err
	}
	_, err = volumes.CheckReplicas(req.GetMeta().GetName(), req.GetSpec().GetReplicas())
	return cmp.Or(err, checkSystemSpec(req.GetMeta().GetName(), req.GetSpec()))
}

// receiveDisks receives all files. The caller must close the results, even on error. The machine
// description in the first OVA fills in the fields that req leaves unset.
func receiveDisks(
	ctx context.Context, env *resource.Env, stream machineImport, req *argonv1.Machine,
	report func(image.Progress),
) ([]*image.Received, error) {
	in := &filesReader{stream: stream}
	var given []*image.Received
	disks := 0
	for {
		file, err := in.next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return given, err
		}
		if file.GetSha256() != "" && !images.SHA256Pattern.MatchString(file.GetSha256()) {
			return given, resource.Invalidf("invalid SHA-256 checksum %q (want 64 hexadecimal digits)", file.GetSha256())
		}
		g, err := receiveFile(ctx, env, req.GetSpec(), file, in, report)
		if err != nil {
			return given, fmt.Errorf("%s: %w", file.GetName(), err)
		}
		given = append(given, g)
		if len(given) > 1 && record.IsSystemContainer(req.GetSpec()) {
			return given, resource.Invalidf("a system container is imported from one archive")
		}
		if disks += len(g.Disks()); disks > resource.MaxDisks {
			return given, resource.Invalidf("too many disks: %d (limit %d)", disks, resource.MaxDisks)
		}
		applyHints(req.GetSpec(), images.MachineHints(g.Hints))
		inheritNICs(env.CachedState(ctx), req.GetSpec(), g)
		req.Spec.Model = hardware.Merge(g.Model, req.GetSpec().GetModel())
		hardware.InheritUUID(req.GetSpec(), g.UUID)
	}
	if model := req.GetSpec().GetModel(); disks > hardware.MaxDisks(model) {
		return given, resource.Invalidf("%d disks do not fit on %s: use another --disk-bus", disks, hardware.Bus(model))
	}
	if disks == 0 {
		return given, resource.Invalidf("at least one disk is required")
	}
	return given, nil
}

// receiveFile receives one file. The disk of a system container is always built here, because servers will mount it.
func receiveFile(
	ctx context.Context, env *resource.Env, s *argonv1.MachineSpec, file *argonv1.ImportMachineRequest_File, data io.Reader,
	report func(image.Progress),
) (*image.Received, error) {
	r := image.Request{
		Data: data, Format: image.Format(file.GetFormat()), SHA256: file.GetSha256(), Size: int64(min(file.GetSizeBytes(), image.MaxSize)),
	}
	switch system := record.IsSystemContainer(s); {
	case system && r.Format == "":
		return env.Images.ReceiveRoot(ctx, r, image.Root{Dir: file.GetRootDir(), MinBytes: int64(min(s.GetDiskBytes(), image.MaxSize))}, report)
	case system || file.GetRootDir() != "":
		return nil, resource.Invalidf("a system container's archive has no format, and no other file has a root directory")
	}
	return env.Images.Receive(ctx, r, report)
}

// inheritNICs gives an imported machine the NICs that it had on its source system, unless the
// request specifies NICs.
func inheritNICs(st *catalog.State, s *argonv1.MachineSpec, g *image.Received) {
	if n := max(len(g.MACs), int(images.MachineHints(g.Hints).GetNetworks())); len(s.GetNetworks()) == 0 && n > 0 {
		s.Networks = networks.DefaultInterfaces(st, min(n, networks.MaxNetworks))
	}
	if slices.ContainsFunc(s.GetNetworks(), func(n *argonv1.NetworkInterface) bool { return n.GetMac() != "" }) {
		return
	}
	for i, mac := range g.MACs[:min(len(g.MACs), len(s.GetNetworks()))] {
		s.Networks[i].Mac = mac
	}
}

// filesReader reads successive files from an import stream.
type filesReader struct {
	stream  machineImport
	rest    []byte
	after   *argonv1.ImportMachineRequest_File // header of the next file
	started bool
}

// next advances to the next file, skipping any unread data of the previous one. It returns io.EOF
// after the last file.
func (r *filesReader) next() (*argonv1.ImportMachineRequest_File, error) {
	if _, err := io.Copy(io.Discard, r); err != nil {
		return nil, err
	}
	if r.after == nil {
		return nil, io.EOF
	}
	file := r.after
	r.after, r.started = nil, true
	return file, nil
}

// Read implements io.Reader for the current file.
func (r *filesReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		if r.after != nil {
			return 0, io.EOF
		}
		m, err := r.stream.Receive()
		if err != nil {
			return 0, resource.UnwrapEOF(err)
		}
		switch {
		case m.GetFile() != nil:
			r.after = m.GetFile()
		case m.GetMachine() != nil || !r.started:
			return 0, resource.Invalidf("invalid import stream (want one machine, then files, each followed by its data)")
		default:
			r.rest = m.GetData()
		}
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// createImportedMachine creates and fills the volumes, and then creates the machine.
func createImportedMachine(
	ctx context.Context, env *resource.Env, req *argonv1.Machine, given []*image.Received,
	report func(image.Progress),
) (*argonv1.Machine, []*argonv1.Hint, error) {
	st, err := env.CurrentState(ctx)
	if err != nil {
		return nil, nil, err
	}
	warnings := resource.PlainHints(networks.ClearDuplicateMACs(st, req.GetSpec().GetNetworks()))
	warnings = append(warnings, resource.PlainHints(clearDuplicateUUID(st, req.GetSpec()))...)
	if m := req.GetSpec().GetModel(); proto.Equal(m, given[0].Model) || record.IsSystemContainer(req.GetSpec()) {
		warnings = append(warnings, resource.PlainHints(given[0].Notes)...)
	}
	disks, err := createVolumes(ctx, env, req, given)
	if err == nil {
		err = withAllAttached(ctx, env, disks, nil, func(ctx context.Context, uris []string) error {
			if err := fillVolumes(ctx, uris, given, report); err != nil {
				return err
			}
			report(image.Progress{Phase: "checking"})
			// The check knows no other board.
			if model := req.GetSpec().GetModel(); hardware.IsQEMUPC(model) && !record.IsSystemContainer(req.GetSpec()) {
				warnings = append(warnings, env.BootChecker.Check(ctx, req.GetMeta().GetName(), hardware.Bus(model), uris)...)
			}
			return nil
		})
	}
	if err == nil {
		for _, v := range disks {
			ctx = resource.Pin(ctx, catalog.KindVolume, v.GetMeta())
		}
		req.Spec.VolumeIds, req.Spec.Replicas = resource.NamesOf(disks), 0
		var more []string
		if req, more, err = create(ctx, env, rules(true), req); err == nil {
			return req, append(warnings, resource.PlainHints(more)...), nil
		}
	}
	return nil, nil, errors.Join(err, dropVolumes(ctx, env, disks))
}

// createVolumes creates one volume for each disk, named after the machine.
func createVolumes(
	ctx context.Context, env *resource.Env, req *argonv1.Machine, given []*image.Received,
) ([]*catalogv1.Volume, error) {
	run, err := volumes.CurrentDaemonRun(ctx, env)
	if err != nil {
		return nil, err
	}
	var disks []*catalogv1.Volume
	err = env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		disks = nil
		for _, g := range given {
			for _, size := range g.Disks() {
				name := req.GetMeta().GetName()
				if n := len(disks); n > 0 {
					name = record.WithSuffix(name, strconv.Itoa(n+1))
				}
				want := volumes.CreateOptions{
					Name: name, Size: volumes.RoundUpMiB(uint64(size)), Replicas: req.GetSpec().GetReplicas(),
					Storage: req.GetSpec().GetStorage(), Untrusted: true, TemporaryFor: run,
					SystemContainer: record.IsSystemContainer(req.GetSpec()),
				}
				v, err := volumes.PlanCreate(env, st, txn, want)
				if err != nil {
					return err
				}
				disks = append(disks, v)
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	bounded, cancel := context.WithTimeout(ctx, volumes.CreateTimeout)
	defer cancel()
	_, err = env.Await(bounded, func(st *catalog.State) bool {
		for _, created := range disks {
			if v := st.Volumes.Get(created.GetMeta().GetId()); v != nil && !volumes.ReplicasSettled(st, v) {
				return false
			}
		}
		return true
	})
	return disks, err
}

func fillVolumes(ctx context.Context, uris []string, given []*image.Received, report func(image.Progress)) error {
	copying := func(x image.Progress) { report(image.Progress{Phase: "copying", Done: x.Done, Total: x.Total}) }
	n := 0
	for _, g := range given {
		for i := range g.Disks() {
			if err := g.WriteDisk(ctx, i, uris[n], copying); err != nil {
				return fmt.Errorf("write disk %d: %w", n+1, err)
			}
			n++
		}
	}
	return nil
}

// dropVolumes removes the volumes that a failed import created.
func dropVolumes(ctx context.Context, env *resource.Env, disks []*catalogv1.Volume) error {
	if len(disks) == 0 {
		return nil
	}
	return env.CleanUp(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		for _, created := range disks {
			if v := st.Volumes.Get(created.GetMeta().GetId()); v != nil && volumes.MachineUsing(st, v) == nil {
				if err := volumes.PlanRemove(st, txn, v); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// ExportMachine streams a stopped machine's disks as one file. If the machine is started during the
// export, the machine takes over the disks and the export is aborted.
func (s Service) ExportMachine(
	ctx context.Context, req *argonv1.ExportMachineRequest, stream resource.Sender[argonv1.ExportMachineResponse],
) error {
	end, err := s.Env.BeginExport(ctx)
	if err != nil {
		return err
	}
	defer end()
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	name := req.GetName()
	m, err := virtualMachine(st, name)
	if err != nil {
		return err
	}
	if image.Format(req.GetFormat()) == image.OVA && record.IsContainer(m) {
		return rejectSystemContainer(m, "the format ova")
	}
	if record.Active(m) {
		return resource.Errorf(resource.ReasonRunning,
			"%s is running or starting, and only a stopped machine can be exported", subject(m)).
			Suggest(resource.Remedy(resource.ActionStop, "machine", name), resource.Remedy(resource.ActionExportSnapshot, "volume", ""))
	}
	ids := onlyDisks(st, record.DesiredDisks(m))
	if n := int(req.GetDisk()); n > len(ids) {
		return resource.Invalidf("machine %s has %s, not %d: choose an existing disk number", name, english.Plural(len(ids), "disk", ""), n)
	} else if n > 0 {
		ids = ids[n-1 : n]
	}
	var disks []*catalogv1.Volume
	for _, id := range ids {
		if st.Volumes.Get(id) == nil {
			return resource.Errorf(resource.ReasonUnsuitable, "%s: volume %s no longer exists", subject(m), id)
		}
		disks = append(disks, st.Volumes.Get(id))
	}
	macs := []string{""}
	if n := m.GetSpec().GetNetworks(); len(n) > 0 {
		macs = nil
		for _, nic := range n {
			macs = append(macs, nic.GetMac())
		}
	}
	about := image.Description{Name: name, MACs: macs, UUID: record.SystemUUID(m), Model: m.GetSpec().GetModel(), Hints: image.Hints{
		CPUs: int(m.GetSpec().GetCpus()), MemoryBytes: int64(m.GetSpec().GetMemoryBytes()),
		Firmware: cmp.Or(record.FormatEnum(m.GetSpec().GetFirmware()), "bios"),
	}}
	if m.GetSpec().GetDirectBoot() != nil {
		const warning = "the export omits the machine's kernel, initrd and kernel command line, and may not boot"
		if err := stream.Send(&argonv1.ExportMachineResponse{Phase: "converting", Warnings: []string{warning}}); err != nil {
			return err
		}
	}
	var packed *image.Packed
	err = withAllAttached(ctx, s.Env, disks, nil, func(ctx context.Context, uris []string) (err error) {
		var disks []image.Source
		for i, uri := range uris {
			disks = append(disks, image.Source{URI: uri, Size: int64(st.Volumes.Get(ids[i]).GetSizeBytes())})
		}
		packed, err = s.Env.Images.Pack(ctx, image.Format(req.GetFormat()), about, disks, throttledExport(stream))
		return err
	})
	if err != nil {
		return fmt.Errorf("machine %s: %w", name, err)
	}
	defer packed.Close()
	_, err = packed.WriteTo(&exportWriter{stream: stream, total: packed.Size()})
	return err
}

// withAllAttached is like volumes.WhileAttached, for several volumes.
func withAllAttached(
	ctx context.Context, env *resource.Env, disks []*catalogv1.Volume, before []string,
	do func(ctx context.Context, uris []string) error,
) error {
	if len(disks) == 0 {
		return do(ctx, before)
	}
	return volumes.WhileAttached(ctx, env, disks[0].GetMeta(), func(ctx context.Context, c resource.Connection) error {
		return withAllAttached(ctx, env, disks[1:], append(before, c.URI()), do)
	})
}

func throttledExport(stream resource.Sender[argonv1.ExportMachineResponse]) func(image.Progress) {
	var last time.Time
	return func(g image.Progress) {
		if time.Since(last) < resource.ProgressInterval {
			return
		}
		last = time.Now()
		_ = stream.Send(&argonv1.ExportMachineResponse{Phase: g.Phase, DoneBytes: uint64(g.Done), TotalBytes: uint64(g.Total)})
	}
}

// exportWriter sends written data on an export stream.
type exportWriter struct {
	stream      resource.Sender[argonv1.ExportMachineResponse]
	done, total int64
}

// Write implements io.Writer.
func (w *exportWriter) Write(p []byte) (int, error) {
	sent := 0
	for chunk := range slices.Chunk(p, volumes.ExportChunkSize) {
		w.done += int64(len(chunk))
		err := w.stream.Send(&argonv1.ExportMachineResponse{
			Phase: "sending", DoneBytes: uint64(w.done), TotalBytes: uint64(w.total), Data: chunk,
		})
		if err != nil {
			return sent, err
		}
		sent += len(chunk)
	}
	return sent, nil
}

// clearDuplicateUUID clears the system UUID of an imported machine if another machine in the project has it.
func clearDuplicateUUID(st *catalog.State, s *argonv1.MachineSpec) (warnings []string) {
	if m := resource.MachineWithUUID(st, s.GetSystemUuid(), ""); m != nil {
		s.SystemUuid = ""
		return []string{fmt.Sprintf("machine %s has the same system UUID: the import gets a new one", m.GetMeta().GetName())}
	}
	return nil
}
