package catalog

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestFloodEvictsOnlyItsOwnEvents(t *testing.T) {
	audit := func(user, credential, failure, project string) *argonv1.Event {
		entry := &argonv1.AuditEntry{User: user, Credential: credential, ErrorReason: failure, InProject: true}
		return &argonv1.Event{Kind: record.AuditKind, Project: project, Audit: entry}
	}
	s, _ := newStoreAt(t, time.Now())
	events := []*argonv1.Event{{Kind: "server"}, {Kind: "image", Project: "lab"}, audit("alice", "session", "", "lab")}
	for _, e := range events {
		e.SubjectName = "kept"
	}
	for i := range 100 {
		events = append(events, &argonv1.Event{Kind: "image"}, &argonv1.Event{Kind: "image", Project: "shop"},
			audit("eve", "session", "not-allowed", fmt.Sprint(i)), audit("alice", "", "login-failed", ""))
	}
	if err := errors.Join(s.Events.Append(t.Context(), events...), s.Events.trim(t.Context(), 50)); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]int{"": 50, "kept": 3} {
		if list, err := s.Events.List(t.Context(), 0, EventFilter{Name: name}); err != nil || len(list) != want {
			t.Errorf("%d events match %q, want %d: %v", len(list), name, want, err)
		}
	}
}

func TestEventsOfSmallOwnersExpireByAge(t *testing.T) {
	var keys []string
	for i := range 30 {
		keys = append(keys, fmt.Sprintf("%d.%d", i, i))
	}
	if got := expiredEvents(append(keys, "30.x", "31.x"), 30); !slices.Equal(got, keys[:2]) {
		t.Errorf("expired %v, want the two oldest events", got)
	}
}

func TestAppendTruncatesAndIsIdempotent(t *testing.T) {
	s, _ := newStoreAt(t, time.Now())
	long := strings.Repeat("€", 50_000)
	retried := &argonv1.Event{Reason: "retried", Message: long, Audit: &argonv1.AuditEntry{Details: long}}
	var seen []string
	done := errors.New("done")
	err := s.Events.Watch(t.Context(), 0, EventFilter{}, func() (err error) {
		for _, e := range []*argonv1.Event{retried, {Reason: "other"}, retried, {Reason: "last"}} {
			err = errors.Join(err, s.Events.Append(t.Context(), e))
		}
		return err
	}, func(e *argonv1.Event) error {
		if size := proto.Size(e); size > 3*fieldlimit.MaxText {
			t.Errorf("event %s has %d bytes", e.GetReason(), size)
		}
		if seen = append(seen, e.GetReason()); e.GetReason() == "last" {
			return done
		}
		return nil
	})
	if want := []string{"retried", "other", "last"}; !errors.Is(err, done) || !slices.Equal(seen, want) {
		t.Errorf("watched %v, want %v: %v", seen, want, err)
	}
}
