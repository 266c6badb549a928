# The administrators, and the login that makes plans. See docs/teams.md.
apps:
  platform-plan:
    inspect: ["*"]
users:
  vaylix: {roles: [admin]}
owns:
  names: ["platform-*"]
