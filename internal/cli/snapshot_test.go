package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// note records a call.
func (f *fakeAPI) note(format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.asked = append(f.asked, fmt.Sprintf(format, args...))
}

func (f *fakeAPI) CreateSnapshot(_ context.Context, r *argonv1.CreateSnapshotRequest) (*argonv1.CreateSnapshotResponse, error) {
	f.note("create %q %q %s %v", r.GetVolume(), r.GetMachine(), r.GetName(), r.GetLabels())
	return respond(&argonv1.CreateSnapshotResponse{Snapshots: []*argonv1.SnapshotView{snapshot1}})
}

func (f *fakeAPI) ListSnapshots(_ context.Context, r *argonv1.ListSnapshotsRequest) (*argonv1.ListSnapshotsResponse, error) {
	f.note("list %q %q", r.GetVolume(), r.GetMachine())
	return respond(&argonv1.ListSnapshotsResponse{Snapshots: []*argonv1.SnapshotView{snapshot1}})
}

func (f *fakeAPI) GetSnapshot(context.Context, *argonv1.GetSnapshotRequest) (*argonv1.GetSnapshotResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.busy--; f.busy < 0 {
		return nil, connect.NewError(connect.CodeNotFound, errors.New("volume db has no snapshot monday"))
	}
	return respond(&argonv1.GetSnapshotResponse{Snapshot: snapshot1})
}

func (f *fakeAPI) RemoveSnapshot(_ context.Context, r *argonv1.RemoveSnapshotRequest) (*argonv1.RemoveSnapshotResponse, error) {
	f.note("remove %q %q %s %v", r.GetVolume(), r.GetMachine(), r.GetName(), r.GetFlatten())
	res := &argonv1.RemoveSnapshotResponse{}
	if r.GetFlatten() {
		res.WaitsFor = []string{"test"}
	}
	return respond(res)
}

func (f *fakeAPI) RollBack(_ context.Context, r *argonv1.RollBackRequest) (*argonv1.RollBackResponse, error) {
	f.note("rollback %q %q %s", r.GetVolume(), r.GetMachine(), r.GetName())
	return respond(&argonv1.RollBackResponse{Volumes: []*argonv1.Volume{volume1}})
}

func (f *fakeAPI) FlattenVolume(context.Context, *argonv1.FlattenVolumeRequest) (*argonv1.FlattenVolumeResponse, error) {
	return respond(&argonv1.FlattenVolumeResponse{Volume: volume1})
}

func (f *fakeAPI) ScrubVolume(context.Context, *argonv1.ScrubVolumeRequest) (*argonv1.ScrubVolumeResponse, error) {
	return respond(&argonv1.ScrubVolumeResponse{Volume: volume1, Number: 5})
}

func TestSnapshotCommands(t *testing.T) {
	for command, want := range map[string]struct {
		asked []string
		says  string
	}{
		"snapshot create db monday --label a=b":     {[]string{`create "db" "" monday map[a:b]`}, "ready"},
		"snapshot create --machine web monday":      {[]string{`create "" "web" monday map[]`}, "ready"},
		"machine snapshot web monday":               {[]string{`create "" "web" monday map[]`}, "ready"},
		"snapshot ls":                               {[]string{`list "" ""`}, "monday"},
		"snapshot ls db":                            {[]string{`list "db" ""`}, "monday"},
		"snapshot ls --machine web":                 {[]string{`list "" "web"`}, "monday"},
		"snapshot rm db monday":                     {[]string{`remove "db" "" monday false`}, "snapshot db/monday removed"},
		"snapshot rm --machine web monday":          {[]string{`remove "" "web" monday false`}, "snapshot monday of machine web removed"},
		"snapshot rm db monday tuesday":             {[]string{`remove "db" "" monday false`, `remove "db" "" tuesday false`}, "snapshot db/tuesday removed"},
		"snapshot rm db/monday web/monday":          {[]string{`remove "db" "" monday false`, `remove "web" "" monday false`}, "snapshot web/monday removed"},
		"snapshot create db/monday":                 {[]string{`create "db" "" monday map[]`}, "ready"},
		"snapshot rollback db/monday":               {[]string{`rollback "db" "" monday`}, "volume db rolled back to snapshot monday"},
		"snapshot rm db monday --flatten":           {[]string{`remove "db" "" monday true`}, "snapshot db/monday removed"},
		"snapshot rm db monday --flatten --no-wait": {[]string{`remove "db" "" monday true`}, "removed once volume test is flattened"},
		"snapshot rollback db monday":               {[]string{`rollback "db" "" monday`}, "volume db rolled back to snapshot monday"},
		"snapshot rollback db monday --no-wait":     {[]string{`rollback "db" "" monday`}, "is being rolled back"},
		"volume resize db 40GiB":                    {[]string{"resize db 42949672960"}, "10GiB"},
		"volume flatten db":                         {nil, "db"},
		"volume scrub db":                           {nil, "volume show db"},
		"volume scrub db --wait":                    {nil, "10 regions compared, 1 repaired"},
	} {
		f := &fakeAPI{busy: 2}
		r := runArgon(serveFake(t, f), "", strings.Fields(command)...)
		if r.code != 0 || !strings.Contains(r.out, want.says) || r.err != "" {
			t.Errorf("%s: %+v, want %q", command, r, want.says)
		}
		if !slices.Equal(f.asked, want.asked) {
			t.Errorf("%s: requests %q, want %q", command, f.asked, want.asked)
		}
	}
}

func TestWaitForCopyEndsAtDamage(t *testing.T) {
	for _, command := range []string{"volume flatten db", "snapshot rm db monday --flatten", "volume move db --store big"} {
		f := &fakeAPI{busy: 4, volumeFailure: "stops at damaged data"}
		r := runArgon(serveFake(t, f), "", strings.Fields(command)...)
		if r.code == 0 || !strings.Contains(r.err, f.volumeFailure) {
			t.Errorf("%s: %+v", command, r)
		}
	}
}
