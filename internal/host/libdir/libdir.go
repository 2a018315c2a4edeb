// Package libdir finds the plugins of other programs in the host's library directories.
package libdir

import "path/filepath"

// Find returns the first file that matches a glob pattern relative to a library directory, such as
// /usr/lib/x86_64-linux-gnu or /usr/lib64. It returns "" if there is none.
func Find(pattern string) string {
	for _, dirPattern := range []string{"/usr/lib/*-linux-*", "/usr/lib*"} {
		// With one combined pattern, Glob would list each of these large directories even for a literal
		// name. Servers probe for plugins every few seconds.
		dirs, _ := filepath.Glob(dirPattern)
		for _, dir := range dirs {
			if found, _ := filepath.Glob(filepath.Join(dir, pattern)); len(found) > 0 {
				return found[0]
			}
		}
	}
	return ""
}
