package filter

import (
	"slices"
	"sync"

	"github.com/google/nftables"
)

// maxElements is the number of set elements per netlink message. An attribute holds 64 KiB.
const maxElements = 500

// setIDs guards the unsynchronized global counter from which nftables v0.3.0 assigns set IDs.
var setIDs sync.Mutex

// addSet adds a set with its elements. The elements of an anonymous set must fit into one netlink message.
func addSet(c *nftables.Conn, set *nftables.Set, elements []nftables.SetElement) error {
	var inline []nftables.SetElement
	if set.Anonymous {
		inline, elements = elements, nil
	}
	setIDs.Lock()
	err := c.AddSet(set, inline)
	setIDs.Unlock()
	if err != nil {
		return err
	}
	return addElements(c, set, elements)
}

// addElements adds any number of elements to a named set.
func addElements(c *nftables.Conn, set *nftables.Set, elements []nftables.SetElement) error {
	for chunk := range slices.Chunk(elements, maxElements) {
		if err := c.SetAddElements(set, chunk); err != nil {
			return err
		}
	}
	return nil
}
