package rootfs

import (
	"archive/tar"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"
)

// GNU tar and Incus store POSIX access control lists in the text form of acl(5). This file converts them to the extended
// attributes of linux/posix_acl_xattr.h.

// textACL is the access or default ACL of a file.
type textACL struct{ path, kind, text string }

func (u *unpacker) rememberACLs(at string, h *tar.Header) error {
	for _, kind := range []string{"access", "default"} {
		if text := h.PAXRecords["SCHILY.acl."+kind]; text != "" {
			u.acls = append(u.acls, textACL{at, kind, strings.Clone(text)})
			if err := u.remember(at + text); err != nil {
				return err
			}
		}
	}
	return nil
}

func (u *unpacker) setACLs() error {
	if len(u.acls) == 0 {
		return nil
	}
	ids := accountIDs(u.root.Name())
	for _, a := range u.acls {
		if about, err := u.root.Lstat(a.path); err != nil || !about.IsDir() && (!about.Mode().IsRegular() || a.kind != "access") {
			continue
		}
		value, unknown, err := encodeACL(a.text, ids)
		if u.lostACLEntries += unknown; err == nil {
			err = u.setXattr(a.path, "system.posix_acl_"+a.kind, value)
		}
		if err != nil {
			return fmt.Errorf("%.200s: set ACL: %w", a.path, err)
		}
	}
	return nil
}

func (u *unpacker) setXattr(at, name string, value []byte) error {
	f, err := u.root.OpenFile(at, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := unix.Fsetxattr(int(f.Fd()), name, value, 0); !errors.Is(err, unix.ENOTSUP) {
		return err
	}
	u.lostACLEntries++
	return nil
}

// accountIDs returns the IDs of an image's accounts, with keys such as "user:root" and "group:adm".
func accountIDs(root string) map[string]int {
	ids := map[string]int{}
	passwd, _ := readAccounts(root, "/etc/passwd") // Without the files, no name is known.
	group, _ := readAccounts(root, "/etc/group")
	_, _ = user.ParsePasswdFilter(bytes.NewReader(passwd), func(u user.User) bool { ids["user:"+u.Name] = u.Uid; return false })
	_, _ = user.ParseGroupFilter(bytes.NewReader(group), func(g user.Group) bool { ids["group:"+g.Name] = g.Gid; return false })
	return ids
}

type aclEntry struct {
	Tag, Permissions uint16
	ID               uint32
}

// aclTags holds the tags of the entries without a qualifier. A named user or group has the next higher bit.
var aclTags = map[string]uint16{"user": 0x01, "group": 0x04, "mask": 0x10, "other": 0x20}

// encodeACL converts an ACL. It omits the entries for unknown names, and counts them.
func encodeACL(text string, ids map[string]int) (value []byte, unknown int, _ error) {
	var entries []aclEntry
	for line := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == '\n' || r == ',' }) {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Split(strings.TrimSpace(line), ":") // A fourth field is the numeric ID.
		if len(fields) < 3 || aclTags[fields[0]] == 0 {
			return nil, 0, fmt.Errorf("invalid entry %.60q", line)
		}
		e := aclEntry{Tag: aclTags[fields[0]], ID: math.MaxUint32}
		for i, letter := range "xwr" {
			if strings.ContainsRune(fields[2], letter) {
				e.Permissions |= 1 << i
			}
		}
		if fields[1] != "" {
			id, known := ids[fields[0]+":"+fields[1]]
			if n, err := strconv.ParseUint(cmp.Or(strings.Join(fields[3:], ""), fields[1]), 10, 31); err == nil {
				id, known = int(n), true
			}
			if !known {
				unknown++
				continue
			}
			e.Tag, e.ID = e.Tag<<1, uint32(id)
		}
		entries = append(entries, e)
	}
	slices.SortFunc(entries, func(a, b aclEntry) int { return cmp.Or(cmp.Compare(a.Tag, b.Tag), cmp.Compare(a.ID, b.ID)) })
	const version = 2
	value, err := binary.Append(binary.LittleEndian.AppendUint32(nil, version), binary.LittleEndian, entries)
	return value, unknown, err
}
