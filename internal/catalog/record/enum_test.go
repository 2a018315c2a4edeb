package record

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestFormatAndParseEnum(t *testing.T) {
	for word, e := range map[string]argonv1.ClusterState{
		"":          argonv1.ClusterState_CLUSTER_STATE_UNSPECIFIED,
		"no-quorum": argonv1.ClusterState_CLUSTER_STATE_NO_QUORUM,
		"ready":     argonv1.ClusterState_CLUSTER_STATE_READY,
	} {
		if got := FormatEnum(e); got != word {
			t.Errorf("FormatEnum(%v) = %q, want %q", e, got, word)
		}
		if got, ok := ParseEnum[argonv1.ClusterState](word); got != e || !ok {
			t.Errorf("ParseEnum(%q) = %v, %v", word, got, ok)
		}
	}
	if got := FormatEnum(argonv1.ClusterState(99)); got != "99" {
		t.Errorf("FormatEnum(99) = %q, want the number", got)
	}
	for _, word := range []string{"unspecified", "off"} {
		if got, ok := ParseEnum[argonv1.ClusterState](word); ok {
			t.Errorf("ParseEnum(%q) = %v, want failure", word, got)
		}
	}
}
