package access

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func TestTokenState(t *testing.T) {
	now := time.Now()
	sess := &session.Session{Err: new(strings.Builder), Now: func() time.Time { return now }}
	servers := map[string]string{"1": "s1", "2": "s2"}
	later, before := timestamppb.New(now.Add(time.Hour)), timestamppb.New(now.Add(-time.Hour))
	for _, tt := range []struct {
		token *argonv1.Token
		want  string
	}{
		{&argonv1.Token{Expires: later}, "unused"},
		{&argonv1.Token{Expires: later, Servers: 2}, "unused, for 2 servers"},
		{&argonv1.Token{Expires: later, Servers: 2, Admitted: []string{"1"}}, "1 of 2 left, used by s1"},
		{&argonv1.Token{Expires: before, Servers: 2, Admitted: []string{"1"}}, "expired"},
		{&argonv1.Token{Expires: later, Servers: 2, Admitted: []string{"1", "3"}, UsedBy: "3"}, "used by s1, 3"},
		{&argonv1.Token{Expires: later, Admitted: []string{"2"}, UsedBy: "2"}, "used by s2"},
	} {
		if got := tokenState(sess, tt.token, servers).Text; got != tt.want {
			t.Errorf("%v: %q, want %q", tt.token, got, tt.want)
		}
	}
}
