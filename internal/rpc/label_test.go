package rpc

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestSetLabels(t *testing.T) {
	many := map[string]string{}
	for i := range maxLabels {
		many[fmt.Sprint(i)] = ""
	}
	for name, c := range map[string]struct {
		set, want map[string]string
		remove    []string
		says      string
	}{
		"nothing":    {nil, map[string]string{"a": "1", "b": "2"}, nil, ""},
		"another":    {map[string]string{"a": "3", "c": ""}, map[string]string{"a": "3", "b": "2", "c": ""}, nil, ""},
		"one less":   {nil, map[string]string{"b": "2"}, []string{"a", "none"}, ""},
		"no key":     {map[string]string{"": "x"}, nil, nil, "write it KEY=VALUE"},
		"a long one": {map[string]string{"a": strings.Repeat("x", 1024)}, nil, nil, "at most 1024 bytes"},
		"many":       {many, nil, nil, "34 labels: at most 32"},
	} {
		meta := &argonv1.Meta{Name: "web", Labels: map[string]string{"a": "1", "b": "2"}}
		err := setLabels("app", meta, c.set, c.remove)
		if c.says != "" {
			wantError(t, err, connect.CodeInvalidArgument, "app web: ")
			wantError(t, err, connect.CodeInvalidArgument, c.says)
		} else if err != nil || !maps.Equal(meta.GetLabels(), c.want) {
			t.Errorf("%s: %v, %v, want %v", name, meta.GetLabels(), err, c.want)
		}
	}
}

// Servers get labels where they are, or while they are away.
func TestServerLabels(t *testing.T) {
	w := newWorld(t)
	w.must(w.store.Servers.Create(t.Context(), &argonv1.Server{Meta: &argonv1.Meta{Id: "L", Name: "l"}, Roles: record.AllRoles()}))
	for _, c := range []struct {
		set    map[string]string
		remove []string
		want   string
	}{{map[string]string{"disk": "fast", "rack": "7"}, nil, "map[disk:fast rack:7]"}, {nil, []string{"rack"}, "map[disk:fast]"}} {
		res, err := call(t, w.servers.SetServer, &argonv1.SetServerRequest{Name: "l", Labels: c.set, RemoveLabels: c.remove})
		w.must(err)
		if got := fmt.Sprint(res.GetServer().GetServer().GetMeta().GetLabels()); got != c.want {
			t.Errorf("its labels are %s, want %s", got, c.want)
		}
	}
}
