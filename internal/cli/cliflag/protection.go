package cliflag

import (
	"github.com/spf13/cobra"
)

const ProtectionFlag = "deletion-protection"

// AddProtection adds --deletion-protection to a command that creates a record.
func AddProtection(cmd *cobra.Command, protect *bool) {
	cmd.Flags().BoolVar(protect, ProtectionFlag, false, "protect against removal until --deletion-protection=false is set")
}

// AddProtectionChange adds --deletion-protection to a command that changes a record.
func AddProtectionChange(cmd *cobra.Command) {
	cmd.Flags().Bool(ProtectionFlag, false, "protect against removal; --deletion-protection=false turns the protection off")
}

// ProtectionChange returns the value of --deletion-protection, or nil if it was not given.
func ProtectionChange(cmd *cobra.Command) *bool {
	protect, err := cmd.Flags().GetBool(ProtectionFlag)
	if err != nil || !cmd.Flags().Changed(ProtectionFlag) {
		return nil
	}
	return &protect
}
