// Package console serves the files of the web console. They are built from the web directory by
// "make web" and committed, so that building Argon does not need Node.js.
package console

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"embed"
	"io/fs"
	"mime"
	"net/http"
	"path"
	"strings"
	"sync"
)

//go:embed dist
var dist embed.FS

// assetPrefix is the path of the files whose names contain a hash of their content.
const assetPrefix = "/assets/"

// file is one embedded file. It is compressed when it is first requested.
type file struct {
	name    string
	plain   func() []byte
	gzipped func() []byte
}

func newFile(name string) file {
	plain := sync.OnceValue(func() []byte {
		data, _ := dist.ReadFile(name) // None of these calls can fail in memory.
		return data
	})
	return file{name, plain, sync.OnceValue(func() []byte {
		var out bytes.Buffer
		w, _ := gzip.NewWriterLevel(&out, gzip.BestCompression)
		_, _ = w.Write(plain())
		_ = w.Close()
		return out.Bytes()
	})}
}

// Handler returns a handler that serves the console. Any path that is not a file or an asset gets
// index.html, because every view of the console has its own URL.
func Handler() http.Handler {
	files := map[string]file{}
	_ = fs.WalkDir(dist, "dist", func(name string, entry fs.DirEntry, _ error) error {
		if !entry.IsDir() {
			files[strings.TrimPrefix(name, "dist")] = newFile(name)
		}
		return nil
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f, found := files[r.URL.Path]
		switch asset := strings.HasPrefix(r.URL.Path, assetPrefix); {
		case asset && !found:
			http.NotFound(w, r)
		case asset:
			f.serve(w, r, "public, max-age=31536000, immutable")
		case found:
			f.serve(w, r, "no-cache")
		default:
			files["/index.html"].serve(w, r, "no-cache")
		}
	})
}

// serve ignores the Range header, in which an anonymous client could ask for thousands of parts.
func (f file) serve(w http.ResponseWriter, r *http.Request, cacheControl string) {
	h := w.Header()
	h.Set("Cache-Control", cacheControl)
	h.Set("Content-Type", cmp.Or(mime.TypeByExtension(path.Ext(f.name)), "application/octet-stream"))
	h.Set("Vary", "Accept-Encoding")
	content := f.plain
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		h.Set("Content-Encoding", "gzip")
		content = f.gzipped
	}
	_, _ = w.Write(content()) // This fails only if the browser has disconnected.
}
