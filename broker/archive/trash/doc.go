// Package trash keeps deleted topics for a while, so that they can be undeleted. It decides which deletions go to the
// trash, tells what will remain of a topic, and purges topics when they expire or when their space is needed.
package trash
