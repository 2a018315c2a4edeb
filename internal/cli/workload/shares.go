package workload

import (
	"fmt"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const externalPrefix = "external/"

// ParseShares parses --share values of the form NAME:PATH[,ro|,rw|,seed]. Docker's form, with a colon
// before the mode, is accepted too. An external share is written as external/NAME or external/NAME/SUBPATH.
func ParseShares(specs []string) (list []*argonv1.ShareMount, err error) {
	for _, spec := range specs {
		name, path, _ := strings.Cut(spec, ":")
		mode := "rw"
		if i := strings.IndexAny(path, ",:"); i >= 0 {
			path, mode = path[:i], path[i+1:]
		}
		switch {
		case name == "" || path == "":
			return nil, fmt.Errorf("invalid --share %q (want NAME:PATH[,ro], such as home:/mnt/home)", spec)
		case mode != "ro" && mode != "rw" && mode != "seed":
			return nil, fmt.Errorf("--share %q: unknown option %q (want ro, rw or seed)", spec, mode)
		}
		for _, earlier := range list {
			if earlier.GetPath() == path {
				return nil, fmt.Errorf("--share %q: mount path %s is given twice", spec, path)
			}
		}
		m := &argonv1.ShareMount{Name: name, Path: path, ReadOnly: mode == "ro", Seed: mode == "seed"}
		if external, ok := strings.CutPrefix(name, externalPrefix); ok {
			m.Name = ""
			m.External, m.SubPath, _ = strings.Cut(external, "/")
		}
		list = append(list, m)
	}
	return list, nil
}

// FormatShares formats share mounts in the syntax of --share.
func FormatShares(list []*argonv1.ShareMount) string {
	var all []string
	for _, m := range list {
		text := strings.TrimSuffix(ShareSource(m)+":"+m.GetPath(), ":")
		if m.GetReadOnly() {
			text += ",ro"
		}
		if m.GetSeed() {
			text += ",seed"
		}
		all = append(all, text)
	}
	return strings.Join(all, " ")
}

// ShareSource returns the part of a --share value before the colon.
func ShareSource(m *argonv1.ShareMount) string {
	if m.GetExternal() == "" {
		return m.GetName()
	}
	return strings.TrimSuffix(externalPrefix+m.GetExternal()+"/"+m.GetSubPath(), "/")
}
