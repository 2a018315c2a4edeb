package ops

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"iter"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// This file: lists, page by page. What is listed has keys, and comes in their order. A
// page's token is the key of the last thing on it: the next page goes on behind that,
// whatever was added or removed in between.

// maxPage bounds a page. Who asks for none gets all there is.
const maxPage = 1000

// paged is what all requests for lists have.
type paged interface {
	GetPageSize() uint32
	GetPageToken() string
}

// Page takes one page of those that are wanted. from gives what there is from a key on.
func Page[T any](req paged, from func(key string) iter.Seq2[string, T], wanted func(T) bool) (list []T, next string, err error) {
	after, err := ReadToken(req.GetPageToken())
	if err != nil {
		return nil, "", err
	}
	last := ""
	for key, v := range from(after) {
		if after != "" && key <= after || !wanted(v) {
			continue
		}
		if size := int(min(req.GetPageSize(), maxPage)); size > 0 && len(list) == size {
			return list, PageToken(last), nil
		}
		list, last = append(list, v), key
	}
	return list, "", nil
}

func PageToken(key string) string { return base64.RawURLEncoding.EncodeToString([]byte(key)) }

func ReadToken(token string) (key string, err error) {
	b, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil {
		return "", Invalidf("%.20q is no page token: give the next_page_token of an answer", token)
	}
	return string(b), nil
}

// ByNames gives records in the order of their names.
func ByNames[R interface{ GetMeta() *argonv1.Meta }](records *catalog.Records[R], prefix string) func(string) iter.Seq2[string, R] {
	return func(from string) iter.Seq2[string, R] {
		return func(yield func(string, R) bool) {
			for r := range catalog.NamedFrom(records, max(from, prefix)) {
				if name := r.GetMeta().GetName(); !strings.HasPrefix(name, prefix) || !yield(name, r) {
					return
				}
			}
		}
	}
}

// FromSlice gives what there is little of, in the order of the keys that it gets.
func FromSlice[T any](list []T, key func(T) string) func(string) iter.Seq2[string, T] {
	list = slices.SortedStableFunc(slices.Values(list), func(a, b T) int { return cmp.Compare(key(a), key(b)) })
	return func(string) iter.Seq2[string, T] {
		return func(yield func(string, T) bool) {
			for _, v := range list {
				if !yield(key(v), v) {
					return
				}
			}
		}
	}
}

// CreationKey is a key that sorts what has no name by its age.
func CreationKey(r interface {
	GetCreated() *timestamppb.Timestamp
}, id string,
) string {
	return fmt.Sprintf("%020d/%s", r.GetCreated().AsTime().UnixNano(), id)
}

// HasLabels reports whether all labels that are wanted are there.
func HasLabels(labels, wanted map[string]string) bool {
	for k, v := range wanted {
		if got, ok := labels[k]; !ok || got != v {
			return false
		}
	}
	return true
}

// MatchesAny reports whether a value is among those that are wanted; without any, all are.
func MatchesAny[E comparable](value E, wanted []E) bool {
	return len(wanted) == 0 || slices.Contains(wanted, value)
}

// ServerID is that of a server that a list is to be about; empty without one.
func ServerID(st *catalog.State, name string) (string, error) {
	if name == "" {
		return "", nil
	}
	s, ok := ByName(&st.Servers, name)
	if !ok {
		return "", NotFound("server", name)
	}
	return s.GetMeta().GetId(), nil
}

// MachineID is that of a machine that a list is to be about; empty without one.
func MachineID(st *catalog.State, name string) (string, error) {
	if name == "" {
		return "", nil
	}
	m, ok := ByName(&st.Machines, name)
	if !ok {
		return "", NotFound("machine", name)
	}
	return m.GetMeta().GetId(), nil
}

// MapViews are what the API shows of records.
func MapViews[R, V any](st *catalog.State, records []R, view func(*catalog.State, R) V) []V {
	list := make([]V, len(records))
	for i, r := range records {
		list[i] = view(st, r)
	}
	return list
}
