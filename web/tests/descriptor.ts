const item = (type: number, fields: string): string =>
  `<Item><ResourceType>${type}</ResourceType>${fields}</Item>`;

const envelope = (sections: string, devices: string): string => `<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1">
${sections}
<NetworkSection><Network ovf:name="VM Network"/></NetworkSection>
<VirtualSystem ovf:id="legacy"><Name>legacy</Name><OperatingSystemSection ovf:id="101"/><VirtualHardwareSection>
${item(3, "<VirtualQuantity>1</VirtualQuantity>")}
${item(4, "<AllocationUnits>byte * 2^20</AllocationUnits><VirtualQuantity>64</VirtualQuantity>")}
${item(10, "<Address>00:50:56:00:00:01</Address><Connection>VM Network</Connection>")}
${devices}
</VirtualHardwareSection></VirtualSystem></Envelope>`;

/** An OVF descriptor for import tests: the VM `legacy`, whose NIC has a MAC address. */
export const WITHOUT_DISK = envelope("", "");

/** The same VM with a disk of 4 MiB in `a.vmdk`. */
export const WITH_DISK = envelope(
  `<References><File ovf:href="a.vmdk" ovf:id="file"/></References>
<DiskSection><Disk ovf:capacity="4194304" ovf:diskId="disk" ovf:fileRef="file"/></DiskSection>`,
  item(17, "<HostResource>ovf:/disk/disk</HostResource>"),
);
