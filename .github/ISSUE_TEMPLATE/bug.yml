name: Bug report
description: Something does not work as documented.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Please report vulnerabilities privately, through the Security tab.
  - type: input
    id: versions
    attributes:
      label: Versions
      placeholder: Balsa 0.2.0, Bun 1.5.0, Linux x64
    validations:
      required: true
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
    validations:
      required: true
  - type: textarea
    id: reproduction
    attributes:
      label: How can we reproduce it?
      description: A small program or a simulator seed helps most. Mention the number of members, the storage and the transport.
  - type: textarea
    id: logs
    attributes:
      label: Logs
      description: Include the error code and the result of `member.explain()`. Remove secrets and tokens.
      render: text
