package apiview

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestClockWarnings(t *testing.T) {
	for _, tt := range []struct {
		seconds []time.Duration
		want    []string
	}{
		{[]time.Duration{0, 3, -2}, nil},
		{[]time.Duration{0, 0, -60}, []string{"clock-skew/2"}},
		{[]time.Duration{0, 60, 62}, []string{"clock-skew/0"}},
	} {
		st := catalog.NewState()
		var servers []*argonv1.Server
		for i, offset := range tt.seconds {
			id := fmt.Sprint(i)
			servers = append(servers, &argonv1.Server{Meta: &argonv1.Meta{Id: id}, ClockOffset: durationpb.New(offset * time.Second)})
			st.Servers.Put(id, servers[i])
			st.Leases.Put(id, &argonv1.Lease{ServerId: id})
		}
		var got []string
		for _, w := range clockWarnings(st, servers) {
			got = append(got, w.Key)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("offsets of %d s: got %v, want %v", tt.seconds, got, tt.want)
		}
	}
}
