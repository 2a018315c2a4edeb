package appplan

import "testing"

func TestStaysStopped(t *testing.T) {
	for _, tt := range []struct {
		policy         string
		code, restarts int
		want           bool
	}{
		{"", 0, 0, false},
		{"always", 1, 9, false},
		{"no", 0, 0, true},
		{"no", 1, 0, true},
		{"no", -1, 0, false},
		{"on-failure", 0, 0, true},
		{"on-failure", 1, 1000, false},
		{"on-failure:2", 1, 1, false},
		{"on-failure:2", 1, 2, true},
	} {
		if got := StaysStopped(tt.policy, tt.code, tt.restarts); got != tt.want {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}
