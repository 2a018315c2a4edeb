package services

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/cluster/appetcd"
)

// maxListed is the default and maximum number of keys in one list response.
const maxListed = 1000

// entry is a key in a list response or a watch event.
type entry struct {
	Key string `json:"key"`
	// Value is set if the value is valid UTF-8, and Base64 otherwise.
	Value    *string `json:"value,omitempty"`
	Base64   []byte  `json:"base64,omitempty"`
	Revision int64   `json:"revision"`
	Deleted  bool    `json:"deleted,omitempty"`
	// Listed is the revision of the listing with which a watch starts. It is unset for a change.
	Listed int64 `json:"listed,omitempty"`
}

func entryOf(kv *mvccpb.KeyValue) entry {
	e := entry{Key: string(kv.Key), Revision: kv.ModRevision}
	if utf8.Valid(kv.Value) {
		e.Value = new(string(kv.Value))
	} else {
		e.Base64 = kv.Value
	}
	return e
}

// serveKeys serves /kv/KEY.
func (d *backend) serveKeys(w http.ResponseWriter, r *http.Request, key string) error {
	query := r.URL.Query()
	if len(key) > maxName {
		return badRequest("key is too long: at most %d bytes", maxName)
	}
	if key == "" && !query.Has("prefix") {
		return badRequest("missing key; use a path such as /kv/color, or list all keys with /kv/?prefix")
	}
	switch {
	case r.Method == http.MethodGet && query.Has("watch"):
		return d.watchKeys(w, r, key)
	case r.Method == http.MethodGet && query.Has("prefix"):
		return d.listKeys(w, r, key)
	case r.Method == http.MethodGet:
		return d.getKey(w, r, key)
	case r.Method == http.MethodPut && !query.Has("prefix"):
		return d.putKey(w, r, key)
	case r.Method == http.MethodDelete:
		return d.deleteKeys(w, r, key)
	}
	return wrongMethod(r, "GET", "PUT", "DELETE")
}

func (d *backend) getKey(w http.ResponseWriter, r *http.Request, key string) error {
	res, err := d.keys.Get(r.Context(), key)
	if err != nil {
		return err
	}
	if len(res.Kvs) == 0 {
		return httpError{http.StatusNotFound, fmt.Sprintf("key %s not found", key)}
	}
	setTag(w, res.Kvs[0].ModRevision)
	w.Header().Set("Content-Type", "application/octet-stream")
	_, _ = w.Write(res.Kvs[0].Value)
	return nil
}

func setTag(w http.ResponseWriter, revision int64) {
	w.Header().Set("ETag", strconv.Quote(strconv.FormatInt(revision, 10)))
}

type keyList struct {
	Keys     []entry `json:"keys"`
	Revision int64   `json:"revision"`
	// More is true if further keys follow the last one returned.
	More bool `json:"more,omitempty"`
}

func (d *backend) listKeys(w http.ResponseWriter, r *http.Request, prefix string) error {
	query := r.URL.Query()
	limit := int64(maxListed)
	if text := query.Get("limit"); text != "" {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil || n < 1 || n > maxListed {
			return badRequest("invalid limit=%s (want 1-%d)", text, maxListed)
		}
		limit = n
	}
	first := max(prefix, "\x00")
	if after := query.Get("after"); after != "" {
		first = max(first, after+"\x00")
	}
	options := []clientv3.OpOption{clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))}
	if query.Has("names") {
		options = append(options, clientv3.WithKeysOnly())
	}
	res, err := d.getPage(r.Context(), first, limit, options...)
	if err != nil {
		return err
	}
	list := keyList{Keys: []entry{}, Revision: res.Header.Revision, More: res.More}
	for _, kv := range res.Kvs {
		e := entryOf(kv)
		if query.Has("names") {
			e.Value = nil
		}
		list.Keys = append(list.Keys, e)
	}
	reply(w, http.StatusOK, list)
	return nil
}

// getPage reads up to limit keys, or fewer if that many do not fit in one response.
func (d *backend) getPage(ctx context.Context, first string, limit int64, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	for ; ; limit = max(limit/4, 1) {
		res, err := d.keys.Get(ctx, first, append(options, clientv3.WithLimit(limit))...)
		if limit == 1 || !errors.Is(err, appetcd.ErrResponseTooLarge) {
			return res, err
		}
	}
}

func (d *backend) putKey(w http.ResponseWriter, r *http.Request, key string) error {
	body, err := readBody(w, r)
	if err != nil {
		return err
	}
	res, err := d.applyIfMatch(r, key, clientv3.OpPut(key, string(body)))
	if err != nil {
		return err
	}
	setTag(w, res.Header.Revision)
	reply(w, http.StatusOK, struct {
		Revision int64 `json:"revision"`
	}{res.Header.Revision})
	return nil
}

func (d *backend) deleteKeys(w http.ResponseWriter, r *http.Request, key string) error {
	var options []clientv3.OpOption
	if r.URL.Query().Has("prefix") {
		options = append(options, clientv3.WithPrefix())
	}
	res, err := d.applyIfMatch(r, key, clientv3.OpDelete(key, options...))
	if err != nil {
		return err
	}
	reply(w, http.StatusOK, struct {
		Deleted int64 `json:"deleted"`
	}{res.Responses[0].GetResponseDeleteRange().GetDeleted()})
	return nil
}

// applyIfMatch applies op if the key satisfies the request's preconditions.
func (d *backend) applyIfMatch(r *http.Request, key string, op clientv3.Op) (*clientv3.TxnResponse, error) {
	conditions, err := conditionsOf(r, key)
	if err != nil {
		return nil, err
	}
	txn := d.keys.Txn(r.Context()).If(conditions...).Then(op)
	if len(conditions) > 0 {
		txn = txn.Else(clientv3.OpGet(key, clientv3.WithKeysOnly()))
	}
	res, err := txn.Commit()
	if err != nil || res.Succeeded {
		return res, err
	}
	if kvs := res.Responses[0].GetResponseRange().GetKvs(); len(kvs) > 0 {
		return nil, httpError{
			http.StatusPreconditionFailed,
			fmt.Sprintf("precondition failed: key %s is at revision %d", key, kvs[0].ModRevision),
		}
	}
	return nil, httpError{http.StatusPreconditionFailed, fmt.Sprintf("key %s not found", key)}
}

// conditionsOf parses If-Match and If-None-Match (RFC 9110). Each is a revision, or * for any
// revision.
func conditionsOf(r *http.Request, key string) ([]clientv3.Cmp, error) {
	var all []clientv3.Cmp
	for _, c := range []struct{ header, any, same string }{{"If-Match", "!=", "="}, {"If-None-Match", "=", "!="}} {
		text := r.Header.Get(c.header)
		if text == "" {
			continue
		}
		if text == "*" {
			all = append(all, clientv3.Compare(clientv3.CreateRevision(key), c.any, 0))
			continue
		}
		revision, err := strconv.ParseInt(strings.Trim(text, `"`), 10, 64)
		if err != nil || revision <= 0 {
			return nil, badRequest("invalid %s header %s: want the ETag of an earlier response, or *", c.header, text)
		}
		all = append(all, clientv3.Compare(clientv3.ModRevision(key), c.same, revision))
	}
	return all, nil
}

// writeSnapshot writes the keys in the given range to the stream, page by page, and returns the
// revision at which they were read. The revision 0 selects the current one.
func (d *backend) writeSnapshot(ctx context.Context, out *jsonStream, first, end string, revision int64) (int64, error) {
	for {
		res, err := d.getPage(ctx, first, maxListed, clientv3.WithRange(end), clientv3.WithRev(revision))
		if err != nil {
			return 0, err
		}
		revision = cmp.Or(revision, res.Header.Revision)
		if err := d.writeEntries(out, res.Kvs, revision); err != nil || !res.More {
			return revision, err
		}
		first = string(res.Kvs[len(res.Kvs)-1].Key) + "\x00"
	}
}

// writeEntries writes one line for each key. Until the last key is written, the total size of the
// entries is added to d.backlog, which counts the output that the container has not read yet.
func (d *backend) writeEntries(out *jsonStream, kvs []*mvccpb.KeyValue, listed int64) error {
	var size int64
	for _, kv := range kvs {
		size += int64(proto.Size(kv))
	}
	d.backlog.Add(size)
	defer d.backlog.Add(-size)
	for _, kv := range kvs {
		e := entryOf(kv)
		e.Listed = listed
		if err := out.write(e); err != nil {
			return err
		}
	}
	return nil
}

// watchKeys streams the current keys and then their changes. With the since parameter, it streams
// only the changes after that revision. The after parameter then resumes an interrupted listing first.
func (d *backend) watchKeys(w http.ResponseWriter, r *http.Request, key string) error {
	query, ctx := r.URL.Query(), r.Context()
	var options []clientv3.OpOption
	end := ""
	if query.Has("prefix") {
		options, end = append(options, clientv3.WithPrefix()), clientv3.GetPrefixRangeEnd(key)
	}
	out := jsonStream{w: w}
	since, err := strconv.ParseInt(query.Get("since"), 10, 64)
	switch {
	case query.Get("since") == "":
		since, err = d.writeSnapshot(ctx, &out, max(key, "\x00"), end, 0)
	case err != nil || since <= 0:
		return badRequest("invalid since=%s: want the revision of an earlier response", query.Get("since"))
	case query.Has("after") && end != "":
		_, err = d.writeSnapshot(ctx, &out, max(key, query.Get("after")+"\x00"), end, since)
	}
	if err != nil {
		return out.finish(err)
	}
	out.begin()
	for res := range d.keys.Watch(ctx, key, append(options, clientv3.WithRev(since+1))...) {
		if err := res.Err(); err != nil {
			return out.finish(err)
		}
		for _, e := range res.Events {
			event := entryOf(e.Kv)
			if e.Type == clientv3.EventTypeDelete {
				event.Value, event.Deleted = nil, true
			}
			if out.write(event) != nil {
				return nil
			}
		}
	}
	return nil
}
