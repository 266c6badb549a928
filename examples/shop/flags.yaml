# Sample feature flags for the README's tour, in the flagd format.
flags:
  new-search:  # all staff, and 20% of companies
    state: ENABLED
    variants: {"on": true, "off": false}
    defaultVariant: "off"
    targeting:
      if:
        - ends_with: [{var: email}, "@example.com"]
        - "on"
        - missing: [company]  # otherwise these users would count as one company
        - "off"
        - fractional: [{cat: [new-search, {var: company}]}, ["on", 20], ["off", 80]]
  instant-pay:  # half of the users in Sweden
    state: ENABLED
    variants: {"on": true, "off": false}
    defaultVariant: "off"
    targeting:
      if:
        - "==": [{var: country}, SE]
        - fractional: [["on", 50], ["off", 50]]
        - "off"
  new-checkout:  # off until you roll it out
    state: ENABLED
    variants: {"on": true, "off": false}
    defaultVariant: "off"
