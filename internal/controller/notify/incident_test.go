package notify

import (
	"fmt"
	"maps"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func summarize(firing, resolved []*argonv1.Incident) (summary string) {
	for _, i := range firing {
		summary += "+" + i.GetKey()
	}
	for _, i := range resolved {
		summary += "-" + i.GetKey()
	}
	return summary
}

func TestTrackerIgnoresBriefChanges(t *testing.T) {
	var incidents tracker
	for minute, step := range []struct {
		current problems
		want    string
	}{
		{problems{"a": "1", "brief": "1"}, ""},
		{problems{"a": "2"}, "+a"},
		{nil, ""},
		{problems{"a": "3", "brief": "1"}, ""},
		{problems{"b": "1"}, ""},
		{problems{"b": "1"}, "+b-a"},
		{problems{"a": "1", "b": "2"}, ""},
		{problems{"a": "1", "b": "3"}, "+a"},
	} {
		firing, resolved := incidents.observe(time.Unix(int64(60*minute), 0), step.current, time.Minute)
		if got := summarize(firing, resolved); got != step.want {
			t.Errorf("minute %d: got %q, want %q", minute, got, step.want)
		}
		incidents.reported(firing, resolved)
	}
}

func TestManyWarningsDoNotHideAnotherCondition(t *testing.T) {
	incidents, current := tracker{}, problems{}
	for i := range 1000 {
		current[fmt.Sprint("minor/", 1+i)] = "text"
	}
	incidents.reported(incidents.observe(time.Now(), current, 0))
	if got := incidents.open; len(got) != maxPerCondition+1 || got[maxPerCondition].GetText() != "950 more minor warnings" {
		t.Fatalf("open incidents = %v", got)
	}
	current["minor/0"], current["server-down/a"] = "text", "text"
	if got := summarize(incidents.observe(time.Now(), current, 0)); got != "+server-down/a" {
		t.Errorf("got %q, want only the server", got)
	}
}

func TestEachServerIsAnIncident(t *testing.T) {
	got := problems{}
	got.add(apiview.Warnings(resourcetest.NewState("a")))
	got.add(apiview.Keyed("other", record.Hint("one\r\nline\xff"), record.Hint("two")))
	want := problems{"server-down/b": "server b is down", "server-down/c": "server c is down", "other": "one line; two"}
	if !maps.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
