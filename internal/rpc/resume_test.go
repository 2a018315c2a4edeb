package rpc

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/resource"
)

// firstOf returns the first n responses of a stream and then cancels it.
func firstOf[Req, Res any](t *testing.T, n int, open func(context.Context, *Req) (*connect.ServerStreamForClient[Res], error), req *Req) (list []*Res, err error) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stream, err := open(ctx, req)
	if err != nil {
		return nil, err
	}
	for len(list) < n && stream.Receive() {
		list = append(list, stream.Msg())
	}
	err = stream.Err()
	cancel()
	_ = stream.Close()
	return list, err
}

// The stream can be resumed from every position, including the middle of a transaction of several
// events.
func TestWatchEventsResumes(t *testing.T) {
	w := newFixture(t)
	write := func(reasons ...string) {
		var events []*argonv1.Event
		for _, r := range reasons {
			events = append(events, &argonv1.Event{Reason: r})
		}
		w.must(w.store.Events.Append(t.Context(), events...))
	}
	write("too old", "too old", "a", "b")
	write("c")
	seen, err := firstOf(t, 4, w.events.WatchEvents, &argonv1.WatchEventsRequest{Backlog: 3, Bookmark: true})
	w.must(err)
	fromNow, err := firstOf(t, 1, w.events.WatchEvents, &argonv1.WatchEventsRequest{Bookmark: true})
	w.must(err)
	write("d", "e") // while no client is connected
	all := []string{"a", "b", "c", "d", "e"}
	for i, at := range append(seen, fromNow...) {
		want := all[min(i, 3):]
		rest, err := firstOf(t, len(want), w.events.WatchEvents, &argonv1.WatchEventsRequest{Cursor: at.GetCursor()})
		w.must(err)
		if !slices.EqualFunc(rest, want, func(r *argonv1.WatchEventsResponse, reason string) bool { return r.GetEvent().GetReason() == reason }) {
			t.Errorf("resume after response %d: got %v, want %q", i, rest, want)
		}
	}
	for _, cursor := range []string{"nonsense", "99999999:"} {
		_, err = firstOf(t, 1, w.events.WatchEvents, &argonv1.WatchEventsRequest{Cursor: cursor, Bookmark: true})
		wantError(t, err, connect.CodeInvalidArgument, "cursor")
	}
}

// A log stream resumes at exactly the right line, even if lines are identical or have no timestamp,
// and even if the log was rotated during the interruption.
func TestReadLogResumes(t *testing.T) {
	w := newFixture(t)
	w.local.logs = t.TempDir()
	files := &logfile.Files{Dir: w.local.logs, Max: int64(len("old\nsame\nsame\n"))}
	defer files.Close()
	fmt.Fprint(files, "old\nsame\nsame\n")
	seen, err := firstOf(t, 3, w.servers.ReadLog, &argonv1.ReadLogRequest{Lines: 2, Follow: true})
	w.must(err)
	fmt.Fprint(files, "new\n")
	for i, at := range seen {
		got, err := w.log(&argonv1.ReadLogRequest{Cursor: at.GetCursor()})
		if want := []string{"same", "same", "new"}[i:]; err != nil || !slices.Equal(got, want) {
			t.Errorf("resume after response %d: got %q, %v, want %q", i, got, err, want)
		}
	}
	_, err = w.log(&argonv1.ReadLogRequest{Cursor: "1:2:3"})
	wantError(t, err, connect.CodeInvalidArgument, "cursor")
}

// sinceEcho is a stub whose instance logs consist of one line: the requested start time.
type sinceEcho struct{ resource.Instances }

func (sinceEcho) ReadLog(ctx context.Context, _ string, q logfile.Query, send func(container.Line) error) error {
	defer func() { <-ctx.Done() }()
	return send(container.Line{Text: fmt.Sprint(q.Since.Unix())})
}

func TestReadAppLogResumesEachInstance(t *testing.T) {
	w := newFixture(t)
	w.env.Instances = sinceEcho{}
	w.must(w.store.Apps.Create(t.Context(), &catalogv1.App{Meta: &argonv1.Meta{Id: "G", Name: "web"}, Spec: &argonv1.AppSpec{Instances: new(uint32(2))}}))
	for number := uint32(1); number <= 2; number++ {
		w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{
			Meta: &argonv1.Meta{Name: fmt.Sprint("web-", number)}, Kind: record.KindContainer, Assignment: &catalogv1.Assignment{ServerId: "A", Epoch: 1},
			InstanceOf: &argonv1.InstanceOf{AppId: "G", App: "web", Number: number},
		}))
	}
	list, err := firstOf(t, 3, w.apps.ReadAppLog, &argonv1.ReadAppLogRequest{
		Name: "web", Follow: true, Bookmark: true, Since: &timestamppb.Timestamp{Seconds: 10}, InstanceSince: map[uint32]*timestamppb.Timestamp{2: {Seconds: 20}},
	})
	w.must(err)
	got := map[uint32]string{}
	for _, l := range list {
		got[l.GetInstance()] = string(l.GetLine())
	}
	if want := map[uint32]string{0: "", 1: "10", 2: "20"}; !maps.Equal(got, want) {
		t.Errorf("read since %v, want %v", got, want)
	}
}
