package cliflag

import (
	"github.com/spf13/cobra"
)

// WordList is a pair of repeatable flags that add words to a list and remove words from it.
type WordList struct {
	added, removed []string
	removeFlag     string
}

// Add defines the flag that adds words.
func (l *WordList) Add(cmd *cobra.Command, flag, usage string) {
	cmd.Flags().StringArrayVar(&l.added, flag, nil, usage+" (repeatable)")
}

// AddRemoval defines the flag that removes words.
func (l *WordList) AddRemoval(cmd *cobra.Command, flag, usage string) {
	l.removeFlag = flag
	cmd.Flags().StringArrayVar(&l.removed, flag, nil, usage+" (repeatable)")
}

// Apply returns the changed list. Removing a word that is not in the list is an error.
func (l *WordList) Apply(list []string) ([]string, error) {
	err := RemoveEntries(&list, l.removeFlag, l.removed, func(word string) []string { return []string{word} })
	return AddEntries(list, l.added, func(word string) string { return word }), err
}
