package resource_test

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

func TestPageFromSlice(t *testing.T) {
	at := func(s int64) *argonv1.Token {
		return &argonv1.Token{Id: fmt.Sprint(s), Created: &timestamppb.Timestamp{Seconds: s}}
	}
	from := resource.FromSlice([]*argonv1.Token{at(12), at(2), at(3)}, func(t *argonv1.Token) string { return resource.CreationKey(t, t.GetId()) })
	all := func(*argonv1.Token) bool { return true }
	req := &argonv1.ListTokensRequest{PageSize: 2}
	one, next, err := resource.Page(t.Context(), req, from, all)
	if err != nil || len(one) != 2 || one[0].GetId() != "2" || one[1].GetId() != "3" {
		t.Errorf("%v, %v", one, err)
	}
	req.PageToken = next
	if two, next, err := resource.Page(t.Context(), req, from, all); err != nil || len(two) != 1 || two[0].GetId() != "12" || next != "" {
		t.Errorf("%v, %q, %v", two, next, err)
	}
}
