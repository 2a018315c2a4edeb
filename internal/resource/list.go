package resource

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"iter"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file implements pagination. Items are listed in key order, and a page token is the key of
// the page's last item. The next page starts after that key, regardless of items that were added or
// removed in between.

// maxPage is the maximum page size. A request without a page size returns all items.
const maxPage = 1000

// pageRequest is implemented by all list requests.
type pageRequest interface {
	GetPageSize() uint32
	GetPageToken() string
}

// Page returns one page of items. The "from" function iterates over the items, starting at a given
// key. Only items for which the "wanted" function returns true are included. Their views are charged to the caller's budget.
func Page[T any](
	ctx context.Context, req pageRequest, from func(key string) iter.Seq2[string, T], wanted func(T) bool,
) (list []T, next string, err error) {
	after, err := ReadToken(req.GetPageToken())
	if err != nil {
		return nil, "", err
	}
	last, budget, bytes := "", BudgetOf(ctx), 0
	for key, v := range from(after) {
		if after != "" && key <= after || !wanted(v) {
			continue
		}
		if size := int(min(req.GetPageSize(), maxPage)); size > 0 && len(list) == size {
			return list, PageToken(last), nil
		}
		m, _ := any(v).(proto.Message)
		bytes += proto.Size(m) * viewExpansion
		if err := budget.Reserve(bytes); err != nil {
			return nil, "", err
		}
		list, last = append(list, v), key
	}
	return list, "", nil
}

// tokenPrefix distinguishes a page token from other text that happens to be valid base64.
const tokenPrefix = "after "

// PageToken returns the token for the page after a key.
func PageToken(key string) string {
	return base64.RawURLEncoding.EncodeToString([]byte(tokenPrefix + key))
}

// ReadToken is the inverse of PageToken. An empty token has an empty key.
func ReadToken(token string) (key string, err error) {
	b, err := base64.RawURLEncoding.DecodeString(token)
	key, isToken := strings.CutPrefix(string(b), tokenPrefix)
	if err != nil || token != "" && !isToken {
		return "", Invalidf("invalid page token %.20q: use the next_page_token of a previous response", token)
	}
	return key, nil
}

// ByNames returns an iterator function to pass to Page. It yields the records whose names start
// with prefix, in name order.
func ByNames[R record.Named](records *catalog.Records[R], prefix string) func(string) iter.Seq2[string, R] {
	return WithPrefix(func(name string) iter.Seq[R] { return catalog.NamedFrom(records, name) }, prefix)
}

// WithPrefix is like ByNames, for a function that yields records in name order, starting at a given name.
func WithPrefix[R record.Named](sorted func(string) iter.Seq[R], prefix string) func(string) iter.Seq2[string, R] {
	return func(from string) iter.Seq2[string, R] {
		return func(yield func(string, R) bool) {
			for r := range sorted(max(from, prefix)) {
				if name := r.GetMeta().GetName(); !strings.HasPrefix(name, prefix) || !yield(name, r) {
					return
				}
			}
		}
	}
}

// FromSlice returns an iterator function to pass to Page. It yields the elements of a small slice
// in key order.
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

// CreationKey returns a key that sorts unnamed items by creation time.
func CreationKey(r interface {
	GetCreated() *timestamppb.Timestamp
}, id string,
) string {
	return fmt.Sprintf("%020d/%s", r.GetCreated().AsTime().UnixNano(), id)
}

// HasLabels reports whether the first map contains every label in the second.
func HasLabels(labels, wanted map[string]string) bool {
	for k, v := range wanted {
		if got, ok := labels[k]; !ok || got != v {
			return false
		}
	}
	return true
}

// MatchesAny reports whether the list contains the value. An empty list matches every value.
func MatchesAny[E comparable](value E, wanted []E) bool {
	return len(wanted) == 0 || slices.Contains(wanted, value)
}

// FilterID resolves the name in a list filter to an ID. It returns "" if name is empty.
func FilterID[R interface {
	comparable
	record.Named
}](records *catalog.Records[R], kind, name string) (string, error) {
	if name == "" {
		return "", nil
	}
	r, ok := ByName(records, name)
	if !ok {
		return "", NotFound(kind, name)
	}
	return r.GetMeta().GetId(), nil
}

// MapViews converts records to their API views.
func MapViews[R, V any](st *catalog.State, records []R, view func(*catalog.State, R) V) []V {
	list := make([]V, len(records))
	for i, r := range records {
		list[i] = view(st, r)
	}
	return list
}
