package apps

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func lineAt(second int64) *argonv1.ReadAppLogResponse {
	return &argonv1.ReadAppLogResponse{Time: timestamppb.New(time.Unix(second, 0))}
}

// logOf returns a log with a line at each of the given seconds, which then ends with the given error.
func logOf(end error, seconds ...int64) logReader {
	return func(_ context.Context, send func(*argonv1.ReadAppLogResponse) error) error {
		for _, second := range seconds {
			if err := send(lineAt(second)); err != nil {
				return err
			}
		}
		return end
	}
}

func TestMergeLogs(t *testing.T) {
	broken := errors.New("broken")
	for name, c := range map[string]struct {
		logs []logReader
		want []int64
		err  error
	}{
		"no logs":       {},
		"interleaved":   {logs: []logReader{logOf(nil, 2, 3, 7), logOf(nil), logOf(nil, 1, 3, 5)}, want: []int64{1, 2, 3, 3, 5, 7}},
		"clock stepped": {logs: []logReader{logOf(nil, 5, 1), logOf(nil, 3)}, want: []int64{3, 5, 1}},
		"failure":       {logs: []logReader{logOf(broken), logOf(nil, 1, 2)}, err: broken},
	} {
		var got []int64
		err := mergeLogs(t.Context(), c.logs, func(l *argonv1.ReadAppLogResponse) error {
			got = append(got, l.GetTime().GetSeconds())
			return nil
		})
		if !errors.Is(err, c.err) || !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v and %v, want %v and %v", name, got, err, c.want, c.err)
		}
	}
}

func TestMergeLogsDoesNotReadAhead(t *testing.T) {
	var read atomic.Int64
	flood := func(_ context.Context, send func(*argonv1.ReadAppLogResponse) error) (err error) {
		for err == nil && read.Load() < 1000 {
			err = send(lineAt(read.Add(1)))
		}
		return err
	}
	gone := errors.New("the client is gone")
	err := mergeLogs(t.Context(), []logReader{flood}, func(*argonv1.ReadAppLogResponse) error { return gone })
	if !errors.Is(err, gone) || read.Load() > 2 {
		t.Errorf("got %v after reading %d lines, want the client's error after at most 2", err, read.Load())
	}
}
