package logfile

import (
	"bytes"
	"regexp"
)

// urlSecrets matches a URL's credentials, query and fragment. The second credentials alternative
// matches a password with an unescaped "/", "?" or "#", as quoted by an error about a mistyped URL.
// It does not match a port followed by a path.
var urlSecrets = regexp.MustCompile(`(\w+://)(?:[^\s/?#"]*@|[^\s/:"\[]+:\d*[^\d\s/"][^\s"]*@)?([^\s?#"]*)(?:[?#](?:[^\s"\\]|\\[^"])*)?`)

// joinToken matches a join token.
var joinToken = regexp.MustCompile(`argon1\.[\w.-]+`)

// Redact removes join tokens from text, and strips credentials, queries and fragments from its
// URLs.
func Redact(text []byte) []byte {
	text = joinToken.ReplaceAll(text, []byte("REDACTED"))
	if !bytes.Contains(text, []byte("://")) {
		return text
	}
	return urlSecrets.ReplaceAll(text, []byte("$1$2"))
}
