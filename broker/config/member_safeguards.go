package config

import (
	"encoding/json"
	"fmt"
	"slices"

	"chronik.dev/chronik/internal/advice"
)

// memberSafeguards is what a member tells a node that is about to join its cluster.
type memberSafeguards struct {
	Safeguards
	Consents []string `json:"consents,omitempty"`
}

// EncodeSafeguards returns the argument for CompareWithMember on another node.
func (c *Config) EncodeSafeguards() []byte {
	encoded, _ := json.Marshal(memberSafeguards{c.Safeguards(), c.consents()}) // its types cannot fail
	return encoded
}

// CompareWithMember compares the settings with those of a member. A consent may be left from an earlier change, so it
// counts only with a label that the member lacks.
func (c *Config) CompareWithMember(nodeID int32, encoded []byte) (Weakening, error) {
	var member memberSafeguards
	if err := json.Unmarshal(encoded, &member); err != nil {
		return Weakening{}, fmt.Errorf("read the safeguards of node %d: %w", nodeID, err)
	}
	restore := advice.Manual("give this node the settings of node %d, whose cluster it joins", nodeID)
	return c.FindWeakening(member.Safeguards, slices.Concat(safeguardKinds, member.Consents), restore), nil
}
