package resource_test

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestSetLabels(t *testing.T) {
	many := map[string]string{}
	for i := range resource.MaxLabels {
		many[fmt.Sprint(i)] = ""
	}
	for name, c := range map[string]struct {
		set, want map[string]string
		remove    []string
		says      string
	}{
		"nothing":   {nil, map[string]string{"a": "1", "b": "2"}, nil, ""},
		"another":   {map[string]string{"a": "3", "c": ""}, map[string]string{"a": "3", "b": "2", "c": ""}, nil, ""},
		"remove":    {nil, map[string]string{"b": "2"}, []string{"a", "none"}, ""},
		"empty key": {map[string]string{"": "x"}, nil, nil, "want KEY=VALUE"},
		"too long":  {map[string]string{"a": strings.Repeat("x", 1024)}, nil, nil, "at most 1024 bytes"},
		"many":      {many, nil, nil, "too many labels: 34 (limit 32)"},
	} {
		meta := &argonv1.Meta{Name: "web", Labels: map[string]string{"a": "1", "b": "2"}}
		err := resource.SetLabels("app", meta, c.set, c.remove)
		if c.says != "" {
			resourcetest.WantError(t, err, connect.CodeInvalidArgument, "app web: ")
			resourcetest.WantError(t, err, connect.CodeInvalidArgument, c.says)
		} else if err != nil || !maps.Equal(meta.GetLabels(), c.want) {
			t.Errorf("%s: %v, %v, want %v", name, meta.GetLabels(), err, c.want)
		}
	}
}
