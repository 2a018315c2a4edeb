package backend

import "strings"

// IsForeign reports whether a listed name belongs to other software, such as .DS_Store, the @eaDir of a
// NAS, or an S3 folder marker. List omits these names.
func IsForeign(name string) bool {
	for element := range strings.SplitSeq(name, "/") {
		if element == "" || strings.ContainsAny(element[:1], ".@#") || element == "Thumbs.db" || element == "desktop.ini" {
			return true
		}
	}
	return false
}
