package cluster

import (
	"context"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
)

// Entry is a key-value pair.
type Entry struct {
	Key   string
	Value []byte
	// Revision is the store revision at which the key was last modified. The store revision
	// increases with every change to any key.
	Revision int64
	// Deleted is true if the key was deleted. Only Watch sets it.
	Deleted bool
}

type wireEntry struct {
	Key      string `json:"key"`
	Value    string `json:"value"`
	Base64   []byte `json:"base64"`
	Revision int64  `json:"revision"`
	Deleted  bool   `json:"deleted"`
	Listed   int64  `json:"listed"`
}

func (e wireEntry) entry() Entry {
	value := e.Base64
	if value == nil {
		value = []byte(e.Value)
	}
	return Entry{Key: e.Key, Value: value, Revision: e.Revision, Deleted: e.Deleted}
}

func keyPath(key string) string { return "/kv/" + (&url.URL{Path: key}).EscapedPath() }

// Get reads a key. It returns [ErrNotFound] if the key does not exist.
func (c *Client) Get(ctx context.Context, key string) (Entry, error) {
	value, res, err := c.read(ctx, http.MethodGet, keyPath(key))
	if err != nil {
		return Entry{}, err
	}
	revision, err := strconv.ParseInt(strings.Trim(res.Header.Get("ETag"), `"`), 10, 64)
	if err != nil {
		return Entry{}, fmt.Errorf("parse revision of key %s: %w", key, err)
	}
	return Entry{Key: key, Value: value, Revision: revision}, nil
}

// Put writes a key unconditionally.
func (c *Client) Put(ctx context.Context, key string, value []byte) (revision int64, err error) {
	return c.put(ctx, key, value)
}

// Swap writes a key only if it is still at the given revision. A revision of 0 requires that the
// key not exist. Swap returns [ErrChanged] if the condition fails.
func (c *Client) Swap(ctx context.Context, key string, value []byte, revision int64) (int64, error) {
	if revision == 0 {
		return c.put(ctx, key, value, header{"If-None-Match", "*"})
	}
	return c.put(ctx, key, value, header{"If-Match", strconv.FormatInt(revision, 10)})
}

func (c *Client) put(ctx context.Context, key string, value []byte, headers ...header) (int64, error) {
	var made struct{ Revision int64 }
	err := c.call(ctx, http.MethodPut, keyPath(key), value, &made, headers...)
	return made.Revision, err
}

// Delete removes a key if it exists.
func (c *Client) Delete(ctx context.Context, key string) error {
	return c.call(ctx, http.MethodDelete, keyPath(key), nil, nil)
}

// DeleteAll removes all keys with the given prefix.
func (c *Client) DeleteAll(ctx context.Context, prefix string) error {
	return c.call(ctx, http.MethodDelete, keyPath(prefix)+"?prefix", nil, nil)
}

// List yields the keys with the given prefix, in order.
func (c *Client) List(ctx context.Context, prefix string) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		for after := ""; ; {
			var page struct {
				Keys []wireEntry
				More bool
			}
			if err := c.call(ctx, http.MethodGet, keyPath(prefix)+"?prefix&after="+url.QueryEscape(after), nil, &page); err != nil {
				yield(Entry{}, err)
				return
			}
			for _, e := range page.Keys {
				if !yield(e.entry(), nil) {
					return
				}
				after = e.Key
			}
			if !page.More {
				return
			}
		}
	}
}

// Watch yields the current keys with the given prefix and then every change to them, until ctx is
// done. It fails only if it has missed changes.
func (c *Client) Watch(ctx context.Context, prefix string) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		var at watchPosition
		follow(ctx, c, func() string { return keyPath(prefix) + "?prefix&watch" + at.query() }, func(e wireEntry, err error) bool {
			return err == nil && !at.advance(e) || yield(e.entry(), err)
		})
	}
}

// watchPosition is the point from which a watch resumes. A connection can end within the listing, whose keys are not in
// the order of their revisions, and among the changes of one revision.
type watchPosition struct {
	last wireEntry
	// changed holds the keys that have been yielded as changes at last.Revision.
	changed map[string]bool
}

func (p *watchPosition) query() string {
	switch {
	case p.last.Listed != 0:
		return "&since=" + strconv.FormatInt(p.last.Listed, 10) + "&after=" + url.QueryEscape(p.last.Key)
	case p.last.Revision != 0:
		return "&since=" + strconv.FormatInt(p.last.Revision-1, 10)
	}
	return ""
}

// advance moves past an entry, and reports whether the entry is new.
func (p *watchPosition) advance(e wireEntry) bool {
	if e.Listed != 0 || p.last.Listed != 0 || e.Revision != p.last.Revision {
		p.changed = map[string]bool{}
	}
	isNew := !p.changed[e.Key]
	p.last, p.changed[e.Key] = e, true
	return isNew
}
